# Runs the server that the arguments name, and exits when the server does. Each line of standard input names a
# signal for the server and its descendants. The end of the input kills them, so that they cannot outlive chinwag.

children_of() {
  if [ -d /proc/self ]; then
    grep -lsE "^PPid:[[:space:]]($(IFS='|' && echo "$*"))\$" /proc/[0-9]*/status | cut -d / -f 3
  else
    pgrep -P "$(IFS=, && echo "$*")"
  fi
}

# A process group would not suffice, because each child of PostgreSQL starts its own session. Parents are stopped
# first, so that they cannot fork during the search. The server gets the signal last, because its exit ends this script.
signal_all() {
  processes=
  generation=$server
  while [ -n "$generation" ]; do
    kill -s STOP $generation
    processes="$generation $processes"
    generation=$(children_of $generation)
  done
  kill -s "$1" $processes
}

"$@" </dev/null &
server=$!
# The kernel sends SIGHUP to this process group if chinwag exits while the server is stopped.
trap '' HUP
exec 3<&0
{
  while read -r signal; do signal_all "$signal"; done
  signal_all KILL
} <&3 &
wait "$server"
kill $! 2>/dev/null
wait 2>/dev/null
# Children that outlived the server are no longer its descendants, but may still be in this script's process group.
kill -s KILL -- -$$
