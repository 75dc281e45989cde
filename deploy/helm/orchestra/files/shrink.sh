# shellcheck shell=sh
# Before an upgrade or a rollback: removes the members whose host ends with SUFFIX and is not among HOSTS, from the
# cluster at each of PORTS. SHRINKS is set if pods are known to go away.

refuse() {
  echo "error: $1; the release was not changed" >&2
  exit 1
}

# Sets `leaving` to the members at a port that have to go, as ID@HOST:PORT, and `asked` to the node that knew them.
# Fails if no node that stays can tell.
plan() {
  asked='' leaving='' staying='' all=0 kept=0
  for host in $HOSTS; do
    answer=$(status "$host:$1") && is_settled "$answer" && asked=$host:$1 && break
  done
  [ -n "$asked" ] || return 1
  for member in $(members "$answer" | tr ' ' @); do
    address=${member#*@} all=$((all + 1))
    case " $HOSTS " in
      *" ${address%:*} "*) ;;
      *) case ${address%:*} in *"$SUFFIX") leaving="$leaving $member" && continue ;; esac ;;
    esac
    staying="$staying $address" kept=$((kept + 1))
  done
  [ -n "$leaving" ] || return 0
  [ $((2 * kept)) -gt "$all" ] || refuse "$kept of $all nodes are no majority: go down to $((all / 2 + 1)) first"
  for address in $staying; do
    answer=$(status "$address") && is_settled "$answer" && continue
    refuse "the node at $address has to stay, but is down or still joining: repair it first"
  done
}

# All clusters are checked before any is changed. Only the first port is certain to have one.
for port in $PORTS; do
  plan "$port" || [ -z "$SHRINKS" ] || [ "$port" != "${PORTS%% *}" ] \
    || refuse "no node that stays has a quorum, so none can be removed: $answer"
done
for port in $PORTS; do
  plan "$port" || continue
  for member in $leaving; do
    url=https://${member#*@}
    echo "removing the node at ${member#*@}"
    # A drained node is not ready, so clients leave it while it still works. One that is down needs no drain.
    orchestra cluster drain --url "$url" && sleep "$LEAVE_SECONDS"
    orchestra cluster remove "${member%@*}" --url "https://$asked" && continue
    orchestra cluster drain --undo --url "$url"
    refuse "cannot remove the node at ${member#*@}: repeat the command"
  done
done
echo "no member is left without a pod"
