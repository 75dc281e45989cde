#!/bin/sh
# Creates the certificates and tokens that compose.yaml needs, and names what else is missing. It keeps what exists.
set -eu
cd "$(dirname "$0")"
stores="@STORES@"
tokens="@TOKENS@"
keys="@KEYS@"
queues="@QUEUES@"

# The containers run as another user, so what they mount is open. The directory above keeps everybody else out.
umask 077
mkdir -p private
chmod 700 private
if [ ! -e private/certs/node.key ]; then
  @CERTIFICATES@ >/dev/null
  chmod a+rX private/certs private/certs/*.pem private/certs/node.key
fi
for store in $stores; do
  mkdir -p "private/$store"
  chmod 777 "private/$store"
done

touch .env
chmod 600 .env
[ -z "$(tail -c 1 .env)" ] || echo >>.env
for name in $tokens; do
  grep -q "^$name=" .env || echo "$name=$(od -An -N24 -tx1 /dev/urandom | tr -d ' \n')" >>.env
done

status=0
for name in $keys; do
  grep -q "^$name=" .env || printenv "$name" >/dev/null || { echo "missing: $name=... in .env" >&2; status=1; }
done
for queue in $queues; do
  [ -x "workers/$queue" ] || { echo "missing: the executable workers/$queue" >&2; status=1; }
done
exit "$status"
