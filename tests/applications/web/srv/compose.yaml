name: shop

x-service: &service
  restart: unless-stopped
  cpus: 0.5
  mem_limit: 128m

services:
  web:
    <<: *service
    image: web
    command: python3 /srv/service.py
    environment:
      - DATABASE=db
      - GREETING=${GREETING:-hello}
    healthcheck:
      test: ["CMD", "bash", "-c", ": </dev/tcp/127.0.0.1/8000"]
      interval: 1s
    depends_on:
      db: { condition: service_healthy }
      broker: { condition: service_healthy }

  db:
    <<: *service
    image: postgresql
    mem_limit: ${DATABASE_MEMORY}
    volumes: [data:/var/lib/postgresql/17/main]
    healthcheck:
      test: /usr/lib/postgresql/17/bin/pg_isready -h 127.0.0.1
      interval: 1s
      start_period: 1m
    x-godwit: { site: s2 }

  broker:
    <<: *service
    image: mosquitto
    init: true
    command: [mosquitto, -c, /etc/broker.conf]
    volumes:
      - { type: bind, source: ./mosquitto.conf, target: /etc/broker.conf, read_only: true }
    healthcheck:
      test: mosquitto_pub -t health -n
      interval: 1s
      start_period: 1m

volumes:
  data:
