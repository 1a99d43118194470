# Moves RabbitMQ's users, queues and messages to amqbroker, on the volume that both use.
# See "Migrate a volume" in docs/CONTAINERS.md. No other container may use the volume meanwhile.
name: migrate-volume
services:
  rabbitmq:
    # If you mount RabbitMQ's configuration or plugins, add those mounts here.
    image: ${OLD_IMAGE:?your version of RabbitMQ, such as rabbitmq:3.13-management}
    hostname: ${OLD_HOST:?the HOST of the directory mnesia/rabbit@HOST on the volume}
    # Under another name, RabbitMQ would start empty.
    command:
      - sh
      - -ec
      - |
        ls -d /var/lib/rabbitmq/mnesia/rabbit@${OLD_HOST}
        exec docker-entrypoint.sh rabbitmq-server
    volumes: ["data:/var/lib/rabbitmq"]
    healthcheck:
      test: bash -c '</dev/tcp/127.0.0.1/5672 && </dev/tcp/127.0.0.1/15672'
      interval: 5s
      retries: 120
    stop_grace_period: 2m

  migrate:
    image: amqbroker-rabbitmq
    depends_on: {rabbitmq: {condition: service_healthy}}
    network_mode: service:rabbitmq
    environment:
      # This user takes the place of `guest`, whom RabbitMQ may no longer have.
      RABBITMQ_DEFAULT_USER: ${ADMIN_USER:?an administrator of RabbitMQ}
      RABBITMQ_DEFAULT_PASS: ${ADMIN_PASSWORD:?the password of that administrator}
      RABBITMQ_PASSWORD: ${ADMIN_PASSWORD}
      AMQBROKER_START_EMPTY: "true"
      # RabbitMQ has the usual ports.
      AMQBROKER_LISTENERS: 127.0.0.1:5673
      AMQBROKER_MANAGEMENT_LISTENERS: "[]"
      AMQBROKER_MANAGEMENT_METRICS_LISTENERS: "[]"
    command:
      - sh
      - -ec
      - |
        # A wrong login must not become the broker's first user.
        users=$$(rabbitmqadmin -H 127.0.0.1 -u "$$RABBITMQ_DEFAULT_USER" --password="$$RABBITMQ_PASSWORD" -f tsv list users name)
        cd /var/lib/rabbitmq
        # Until the first migration has succeeded, the image must find no data of its own.
        [ -n "$$(ls amqbroker 2>/dev/null)" ] || export AMQBROKER_DATA_DIR=$$PWD/amqbroker.partial
        case "${OPTIONS:-}" in *--dry-run*) [ -d "$${AMQBROKER_DATA_DIR:-.}" ] || AMQBROKER_DATA_DIR=/tmp/dry-run ;; esac
        rabbitmq-server &
        amqbroker ctl await_startup
        # If amqbroker has data already, this marker keeps the image from serving half of the messages.
        [ -e amqbroker.merging ] || is_first=1
        case "${OPTIONS:-}$$AMQBROKER_DATA_DIR" in *--dry-run* | *.partial) ;; *) is_merge=1 && touch amqbroker.merging ;; esac
        amqbroker ctl migrate http://${ADMIN_USER}@127.0.0.1:15672 --clients-stopped --move-links ${OPTIONS:-} || code=$$?
        if [ -n "$$is_merge" ] && [ -z "$$code" ]; then
          # An earlier start of the image has created `guest`, whom the migration must not bring back.
          if ! echo "$$users" | grep -qx guest && amqbroker ctl -q authenticate_user guest guest 2>/dev/null; then
            case "${OPTIONS:-}" in *--rollback*) ;; *) amqbroker ctl delete_user guest ;; esac
          fi
          rm amqbroker.merging
        fi
        # With this status, the run has refused to begin.
        [ "$$code$$is_first" != 651 ] || rm -f amqbroker.merging
        kill $$!; wait
        [ -z "$$code" ] || exit $$code
        [ "$$AMQBROKER_DATA_DIR" = $$PWD/amqbroker.partial ] || exit 0
        case "${OPTIONS:-}" in
        *--dry-run*) ;;
        *--rollback*) mv -T amqbroker.partial amqbroker.rolled-back-$$(date +%s) ;;
        *) mv -T amqbroker.partial amqbroker ;;
        esac
    volumes: ["data:/var/lib/rabbitmq"]

volumes:
  data:
    external: true
    name: ${VOLUME:?the name that `docker volume ls` shows}
