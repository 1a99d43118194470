# Run from the repository root: AMQP_PASSWORD=SECRET docker compose -f config/compose.yaml up
name: amqbroker
services:
  amqbroker:
    image: amqbroker
    build:
      context: ..
      dockerfile: config/Containerfile
    # AMQP is published on all interfaces, the web UI and metrics only on localhost.
    ports: ["5672:5672", "127.0.0.1:15672:15672", "127.0.0.1:15692:15692"]
    environment:
      # This user is created on the first start, instead of `guest`.
      RABBITMQ_DEFAULT_USER: app
      RABBITMQ_DEFAULT_PASS: ${AMQP_PASSWORD:?a password for the user app}
    volumes: ["data:/var/lib/amqbroker"]
    # Other services can wait for the broker with `depends_on: {amqbroker: {condition: service_healthy}}`.
    healthcheck:
      test: [CMD, amqbroker, ctl, check_running]
      interval: 10s
      timeout: 5s
      start_period: 60s
    stop_grace_period: 45s
    restart: unless-stopped

volumes:
  data:
    name: amqbroker
