#!/bin/sh
# Upgrades a release of HashiCorp's Helm chart with `convene inject` as its post-renderer, and with
# the flags that `inject` has recorded in that release. See docs/operate-hashicorp-chart.md.
set -eu

# The StatefulSet's annotation with those flags.
RECORD=convene.dev/inject-flags

usage() {
  cat <<'EOF'
Usage: upgrade.sh [OPTIONS] [INJECT-FLAGS] [HELM-FLAGS]

Upgrades a release of HashiCorp's chart with convene, and waits for the rollout.
The release keeps its values, its chart version and its flags of inject.

Options:
  --release=NAME      The Helm release (default: consul)
  --chart=CHART       The chart, such as a mirror (default: hashicorp/consul)
  --version=VERSION   Another version of the chart
  --skip-ready-check  Upgrade although a server is not Ready

Flags of `convene inject`, which later runs keep:
  --image=IMAGE  --pod-services=BOOL  --token-secret=NAME[:KEY]
  --fast-failover[=BOOL]  --init-container[=BOOL]

All other flags go to `helm upgrade`, such as --set, --namespace and --dry-run.

Exit codes: 64 for invalid usage, 75 if a server is not Ready, 78 if a flag or
the token's Secret is missing, and otherwise that of helm, kubectl or convene.
EOF
}

# fail CODE LINE...
fail() {
  code=$1
  shift
  printf 'upgrade.sh: ' >&2
  printf '%s\n' "$@" >&2
  exit "$code"
}

# Runs kubectl with Helm's context and namespace.
kube() {
  kubectl --context="${HELM_KUBECONTEXT-}" --namespace="${HELM_NAMESPACE-}" "$@"
}

# query MANIFEST TEMPLATE: evaluates a Go template on the servers' StatefulSet. A parent chart may
# have others.
query() {
  is_servers='and (eq .kind "StatefulSet") (eq (print .metadata.labels.chart) "consul-helm")'
  printf '%s\n' "$1" | kube patch --local --filename=- --type=merge --patch='{}' \
    --output=go-template="{{if $is_servers}}$2{{end}}"
}

# recorded_flags MANIFEST
recorded_flags() {
  query "$1" "{{with .metadata.annotations}}{{or (index . \"$RECORD\") \"\"}}{{end}}"
}

# flags_in_effect MANIFEST: prints nothing if the manifest has no convene.
flags_in_effect() {
  recorded=$(recorded_flags "$1") || return
  [ -z "$recorded" ] || { echo "$recorded"; return; }
  # An earlier `inject` recorded nothing, but the current one finds its choices in its output.
  image=$(query "$1" '{{range .spec.template.spec.initContainers}}
    {{- if eq .name "convene"}}{{.image}}{{end}}{{end}}') || return
  [ -n "$image" ] || return 0
  injected=$(printf '%s\n' "$1" | convene inject --image="$image" 2>/dev/null) ||
    fail 78 "cannot read the flags of inject from the release $release. For the cause, run:" \
      "  helm get manifest $release | convene inject --image=$image"
  recorded_flags "$injected"
}

# last_flags REVISION: prints the flags of this revision, or of the newest one before it that has
# convene, as after a plain `helm upgrade`.
last_flags() {
  for earlier in $revisions; do
    [ "$earlier" -le "$1" ] || continue
    text=$(helm get manifest "$release" --revision="$earlier") || return
    found=$(flags_in_effect "$text") || return
    [ -z "$found" ] || { echo "$found"; return; }
  done
}

# has_flag NAME FLAGS
has_flag() {
  case " $2" in *" $1="*) ;; *) return 1 ;; esac
}

# merge_flags FLAG...: prints the last flag of each name, unless that turns the flag off.
merge_flags() {
  while [ $# -gt 0 ]; do
    flag=$1
    shift
    has_flag "${flag%%=*}" "$*" && continue
    case $flag in
      --token-secret= | --init-container=false) ;;
      --init-container=true) echo --init-container ;;
      --token-secret=*:*) echo "$flag" ;;
      --token-secret=*) echo "$flag:token" ;;
      *) echo "$flag" ;;
    esac
  done
}

# next_flags REVISION: prints the flags for an upgrade from this revision, with --version last.
next_flags() {
  metadata=$(helm get metadata "$release" --revision="$1" --output=yaml) || return
  chart_version=$(printf '%s\n' "$metadata" | sed -n 's/^version: //p' | tr -d '"')
  inherited=$(last_flags "$1") || return
  # shellcheck disable=SC2086 # These are lists.
  merge_flags ${default_secret:+--token-secret=convene-token} $inherited \
    --version="$chart_version" $given | sort | paste -s -d ' ' -
}

# Runs `helm upgrade` with the values that came from a pipe, which can be read only once.
helm_upgrade() {
  set -- upgrade "$release" "$chart" --version="$version" ${reuse_values:+"$reuse_values"} \
    --timeout=15m "$@"
  if [ -n "${piped_values+set}" ]; then
    printf '%s\n' "$piped_values" | helm "$@"
  else
    helm "$@"
  fi
}

# Only the release and the arguments decide, so that every operator gets the same result.
unset CONVENE_IMAGE CONVENE_POD_SERVICES CONVENE_TOKEN_SECRET CONVENE_FAST_FAILOVER \
  CONVENE_INIT_CONTAINER CONVENE_FILENAME piped_values
# The lists of flags are split into words, but are no patterns.
set -f
release=consul chart=hashicorp/consul given='' reuse_values=--reuse-values
checks_readiness=true is_dry_run=false

# Moves Helm's flags to the end of the arguments, and consumes the others.
remaining=$#
while [ "$remaining" -gt 0 ]; do
  argument=$1
  shift
  remaining=$((remaining - 1))
  case $argument in
    -n?* | -f?*)
      value=${argument#-?}
      argument=${argument%"$value"}=${value#=} ;;
    --fast-failover | --init-container) argument=$argument=true ;;
    --release | --chart | --version | --image | --pod-services | --token-secret | \
      -n | --namespace | --context | --kube-context | --kubeconfig | -f | --values)
      [ "$remaining" -gt 0 ] || fail 64 "$argument needs a value"
      argument=$argument=$1
      shift
      remaining=$((remaining - 1)) ;;
  esac
  value=${argument#*=}
  case $argument in
    -h | --help) usage; exit ;;
    --release= | --chart= | --version= | --image= | -n= | --namespace= | --*context=)
      fail 64 "${argument%=} needs a value" ;;
    --release=*) release=$value ;;
    --chart=*) chart=$value ;;
    --skip-ready-check) checks_readiness=false ;;
    --image=* | --pod-services=* | --token-secret=* | --fast-failover=* | --init-container=* | \
      --lose-data | --version=*)
      case $argument in *[[:space:]]*) fail 64 "${argument%%=*} must not contain spaces" ;; esac
      given="$given $argument" ;;
    -n=* | --namespace=*) export HELM_NAMESPACE="$value" ;;
    --context=* | --kube-context=*) export HELM_KUBECONTEXT="$value" ;;
    --kubeconfig=*) export KUBECONFIG="$value" ;;
    --kube-*)
      fail 64 "${argument%%=*} is not supported: select the cluster with --kube-context" ;;
    --post-renderer*)
      fail 64 "this script sets the post-renderer: pass the flags of inject directly" ;;
    -f=* | --values=*)
      if [ "$value" = - ] || [ "$value" = /dev/stdin ] || [ -p "$value" ]; then
        [ -z "${piped_values+set}" ] || fail 64 "only one values file can be a pipe"
        piped_values=$(cat -- "$value" && echo .)
        piped_values=${piped_values%.} value=-
      fi
      set -- "$@" --values="$value" ;;
    *=/dev/stdin* | *=/dev/fd/* | *=/proc/self/fd/*)
      fail 64 "only --values can read a pipe, because Helm runs twice: use a file" ;;
    *)
      case $argument in
        --reset-then-reuse-values) reuse_values='' ;;
        --dry-run | --dry-run=client | --dry-run=server | --dry-run=true) is_dry_run=true ;;
      esac
      set -- "$@" "$argument" ;;
  esac
done

for program in helm kubectl convene; do
  command -v "$program" >/dev/null || fail 127 "$program is not on PATH"
done
convene inject --help | grep -q "$RECORD" ||
  fail 64 "the convene on PATH is older than this script: install the CLI from the same clone"

# Helm's copy of the manifest exists even while the StatefulSet is deleted to grow the disks.
manifest=$(helm get manifest "$release")
servers=$(query "$manifest" '{{.metadata.name}}')
[ -n "$servers" ] || fail 64 "the release $release has no Consul servers"
history=$(helm history "$release" --output=yaml)
revisions=$(printf '%s\n' "$history" | awk '$1 == "revision:" {print $2}' | sort -rn)
newest=$(printf '%s\n' "$revisions" | head -n 1)
deployed=$(printf '%s\n' "$history" |
  awk '$1 == "revision:" {revision = $2} /^ *status: deployed$/ {last = revision} END {print last}')

recorded=$(recorded_flags "$manifest")
if [ -z "$recorded" ] && ! { has_flag --image "$given" && has_flag --pod-services "$given"; }; then
  flags=$(last_flags "$newest")
  fail 78 "the release $release has no recorded flags of inject. Pass them once:" \
    "  ${flags:---image=REGISTRY/convene:TAG --pod-services=BOOL}" \
    "See docs/hashicorp-chart.md#choose-the-servers-addresses for --pod-services."
fi
default_secret=$(kube get secret convene-token --ignore-not-found --output=name)
flags=$(next_flags "$newest")

# A failed upgrade may have changed everything or nothing, and Helm reuses the values from before it.
if [ "${deployed:-$newest}" != "$newest" ]; then
  deployed_flags=$(next_flags "$deployed")
  [ "$flags" = "$deployed_flags" ] ||
    fail 78 "the last upgrade of $release did not succeed. Pass the flags that differ:" \
      "  before it: $deployed_flags" "  with it:   $flags"
fi
version=${flags##* --version=} flags=${flags% --version=*}
[ -n "$version" ] || fail 64 "Helm reports no chart version for $release: pass --version"

# A Pod cannot start without its Secret.
if has_flag --token-secret "$flags"; then
  secret=${flags##*--token-secret=}
  has_key=$(kube get secret "${secret%%:*}" --ignore-not-found \
    --output=go-template="{{with .data}}{{if index . \"${secret#*:}\"}}true{{end}}{{end}}")
  [ -n "$has_key" ] ||
    fail 78 "the Secret ${secret%%:*} or its key ${secret#*:} does not exist. Create it as in" \
      "docs/hashicorp-chart.md#create-a-token-for-convene, or pass --token-secret= for no token."
fi
echo "Upgrading $release to $chart $version with convene inject $flags" >&2

# Helm hides a post-renderer's messages, so run it on the new manifest first.
preview=$(helm_upgrade "$@" --dry-run=server --output=table)
# shellcheck disable=SC2086
report=$(printf '%s\n' "$preview" | sed -e '1,/^MANIFEST:$/d' -e '/^NOTES:$/,$d' |
  convene inject $flags 2>&1 >/dev/null) || fail $? "inject rejects the new manifest:" "$report"
printf '%s\n' "$report" | sed -n 's/^ *\(warning: \)/\1/p' >&2

case " $flags " in *" --pod-services=false "*)
  services=$(kube get service --selector=convene.dev/stateful-set="$servers" --output=name)
  [ -z "$services" ] || echo "warning: per-Pod Services exist, so the servers still use them:" \
    "pass --pod-services=true, or finish docs/hashicorp-chart.md#drop-the-per-pod-services" >&2
esac

# A rollout may not wait for a server that is already down.
if $checks_readiness && ! $is_dry_run; then
  # shellcheck disable=SC2016 # These are the template's variables.
  selector=$(query "$manifest" '{{range $k, $v := .spec.selector.matchLabels}}{{$k}}={{$v}},{{end}}')
  kube wait --for=condition=Ready pod --selector="${selector%,}" >/dev/null ||
    fail 75 "not all servers are Ready, so the release is unchanged. Run convene doctor." \
      "If this upgrade repairs them, pass --skip-ready-check."
fi

for flag in inject $flags; do
  set -- "$@" --post-renderer-args="$flag"
done
helm_upgrade --post-renderer=convene "$@"
$is_dry_run || kube rollout status statefulset "$servers" --timeout=15m
