#!/bin/sh
# The commands of the container images. The Containerfile links each of their names to this script,
# so that the broker, health checks and `docker exec` all select the same data directory.
set -eu
python=/opt/amqbroker/bin/python root=/

case ${0##*/} in
docker-entrypoint.sh)
    # The arguments are a program, as for RabbitMQ's image, or else those of `amqbroker`.
    if command -v -- "${1:-serve}" >/dev/null; then exec "$@"; fi
    ;;
gosu | su-exec)
    user=${1%%:*}
    case $1 in
    *:*) groups="--regid ${1#*:} --clear-groups" ;;
    *) groups="--regid $(id -g "$user") --init-groups" ;;
    esac
    shift
    exec setpriv --reuid "$user" $groups "$@"
    ;;
rabbitmq-server) if [ "$*" = -detached ]; then exec setsid --fork "$0"; fi ;;
rabbitmqadmin) exec $python -m amqbroker.cli.rabbitmqadmin "$@" ;;
esac
exec $python -Pm amqbroker.operations.image $root "${0##*/}" "$@"
