#!/bin/bash
# Succeeds if the node or router in this container answers /health/live, or the path in the argument, with 200. It asks
# at the address in ORCHESTRA_HTTP, or on port 7100, with and without TLS. The image has no curl.
set -uo pipefail
address=${ORCHESTRA_HTTP:-127.0.0.1:7100}
host=${address%:*} port=${address##*:}
case $host in
  0.0.0.0) host=127.0.0.1 ;;
  '[::]') host='[::1]' ;;
esac
request() { printf 'GET %s HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n' "${1:-/health/live}"; }
over_tls() { request "$@" | timeout 2 openssl s_client -quiet -connect "$host:$port"; }
in_plain() { { request "$@" >&3 && timeout 2 cat <&3; } 3<>"/dev/tcp/${host//[][]/}/$port"; }
answer=$(over_tls "$@" 2>/dev/null)
[ -n "$answer" ] || answer=$(in_plain "$@" 2>/dev/null | tr -d '\0')
[[ $answer == 'HTTP/1.1 200 '* ]] && exit 0
answer=${answer%%$'\r'*}
echo "$host:$port: ${answer:-no answer}"
exit 1
