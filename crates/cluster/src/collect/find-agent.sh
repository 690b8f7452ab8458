# Sets `p` to the /proc directory of the process that has the agent's command: the agent `$1`, or
# else the only waiting convene, or else PID 1. `p` is empty if there is none. Prints the agent's PID,
# and fails if no agent is running.
has_agent() { tr '\0' '\n' <"$1/cmdline" | grep -qx agent; }
p=${1:+/proc/$1}
if [ "$p" ]; then
  echo "$1"
else
  set -- $(for f in $(grep -lx convene /proc/[0-9]*/comm); do has_agent "${f%/comm}" && echo "${f%/comm}"; done)
  if [ $# = 1 ]; then p=$1; elif has_agent /proc/1; then p=/proc/1; fi
  false
fi
