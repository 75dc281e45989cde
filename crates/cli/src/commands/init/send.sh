#!/bin/sh
# Does one task of the queue `outbox`: it reads the input as JSON, and prints the result as JSON.
set -eu

cat >> outbox.jsonl
echo >> outbox.jsonl
echo '{"sent": true}'
