# Prints the config files of the agent's command in the process `p`, each followed by a form feed.
# If the entrypoint of Consul's image has yet to run, this includes what it will add, as
# `AgentCommand::read` does. If the environment of `p` is unreadable, this shell's is used.
variable() { { cat "$p/environ" || cat /proc/$$/environ; } | tr '\0\n' '\n ' | sed -n "s/^$1=//p"; }
cd "$p/cwd"
words=$(tr '\0' ' ' <"$p/cmdline")
case $words in *' -- agent '*) words="$(command -v docker-entrypoint.sh) agent ";; esac
config_dir=$(variable CONSUL_CONFIG_DIR) local_config= adds_flags=
config_dir=${config_dir:-/consul/config}
local_file=${config_dir%/}/local.json
case $words in *'docker-entrypoint.sh '*) local_config=$(variable CONSUL_LOCAL_CONFIG);; esac
case $words in *'docker-entrypoint.sh agent '*) adds_flags=yes;; esac
for c in ${adds_flags:+$config_dir} $(tr '\0' '\n' <"$p/cmdline" | sed -n -E 's/^--?config-(dir|file)=//p; /^--?config-(dir|file)$/{n;p;}'); do
  c=${c%/}
  set -- "$c" "$c"/*
  [ -z "$local_config" ] || set -- $(printf '%s\n' "$@" "$c/local.json" | LC_ALL=C sort -u)
  for f; do
    case $f in "$c" | *.json | *.hcl) ;; *) continue;; esac
    if [ "$local_config" ] && [ "$f" = "$local_file" ]; then printf %s "$local_config"; else cat "$f"; fi
    printf '\f'
  done
done
# The entrypoint's -data-dir overrides all files but none of the user's flags, like a last file.
data_dir=$(variable CONSUL_DATA_DIR)
[ -z "$adds_flags" ] || printf '{"data_dir": "%s"}' "${data_dir:-/consul/data}"
