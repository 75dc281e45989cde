# shellcheck shell=sh
# Founds the cluster of the nodes at HOSTS, unless there is one. A node that does not answer could belong to a cluster,
# so every node must say that it has none.
while :; do
  silent=
  for host in $HOSTS; do
    if answer=$(status "$host:7100"); then
      echo "$host belongs to the cluster $(field cluster "$answer")"
      exit 0
    fi
    case $answer in
      *"does not belong to a cluster yet"*) ;;
      *) silent=$host && echo "waiting for $host: $answer" ;;
    esac
  done
  [ -n "$silent" ] || orchestra cluster init --url "https://${HOSTS%% *}:7100"
  sleep 2
done
