# A project as it is written for Docker Compose, with no limits and one setting for Godwit.
x-godwit: { copy_paths: true }
services:
  web:
    image: php
    command: nginx -c /config/nginx.conf
    ports: ["8080:80"]
    volumes: ["html:/var/www/board:ro", "./config:/config:ro"]
    depends_on: [app, monitor]

  app:
    build: ./app
    volumes: ["html:/var/www/board"]
    depends_on:
      db: { condition: service_healthy }
      cache: { condition: service_started }

  cron:
    build: ./app
    command: cron -f
    volumes: ["html:/var/www/board"]
    depends_on: [app]

  db:
    image: postgresql
    user: root
    command: sh /config/postgresql.sh
    volumes: ["./data:/data", "./config:/config:ro"]
    healthcheck:
      test: /usr/lib/postgresql/17/bin/pg_isready -h 127.0.0.1 -U postgres
      interval: 5s
      start_period: 5m

  cache:
    image: redis

  monitor:
    image: php
    command: php -S 0.0.0.0:80 -t /host
    volumes: ["/srv/machine:/host:ro"]

volumes:
  html:
