#!/usr/bin/env bash
# Runs in a Debian root with the package and without systemd. Starts the node as the unit says, with the installed
# configuration, and follows the instructions at the head of that. Then reinstalls, removes and purges the package.
set -euo pipefail
trap 'echo "error: this command failed: $BASH_COMMAND" >&2; cat /tmp/node.log' ERR
setting() { sed -n "s/^$1=-\?//p" /usr/lib/systemd/system/orchestra.service; }
user=$(setting User)
getent group "$(setting SupplementaryGroups)" >/dev/null
credential=$(setting LoadCredential)
install -D -m 400 -o "$user" "${credential#*:}" "/run/credentials/${credential%%:*}"
mapfile -t variables < <(setting Environment | sed 's|%d|/run/credentials|'; grep '^[A-Z]' "$(setting EnvironmentFile)")
read -ra command < <(setting ExecStart)
setpriv --reuid "$user" --regid "$user" --clear-groups env ORCHESTRA_SIMULATED=true "${variables[@]}" \
  "${command[@]}" >/tmp/node.log 2>&1 &
node=$!
until (: </dev/tcp/127.0.0.1/7100) 2>/dev/null; do kill -0 "$node"; sleep 0.1; done

token=$(cat /etc/orchestra/token)
ORCHESTRA_TOKEN=$token orchestra cluster init
ORCHESTRA_TOKEN=$token orchestra start "Add a health endpoint" --wait
refusal=$(orchestra sessions list 2>&1 || true)
[[ $refusal == *token* ]]
[ "$(stat --format %a /etc/orchestra/token)" = 600 ]
[ "$(bash -c 'source /usr/share/bash-completion/completions/orchestra; complete -p orchestra')" ]

# An upgrade keeps the configuration, the token and the running node.
echo '# edited' >>/etc/orchestra/node.toml
dpkg --install /tmp/orchestra.deb
grep -qx '# edited' /etc/orchestra/node.toml
[ "$(cat /etc/orchestra/token)" = "$token" ]
ORCHESTRA_TOKEN=$token orchestra start "Add a second endpoint" --wait
kill "$node"
wait "$node"

dpkg --remove orchestra
[[ ! -e /usr/bin/orchestra && -e /etc/orchestra/node.toml ]]
dpkg --purge orchestra
[[ ! -e /etc/orchestra && -d /var/lib/orchestra/data ]]
