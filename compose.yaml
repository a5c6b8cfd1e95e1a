# NeuroCache in front of an application: `docker compose up --build`, then open http://localhost:8080/.
# `docker compose exec neurocache neurocache ctl site add localhost http://app:80` tests the application and selects a recipe.
# `docker compose exec neurocache neurocache ctl dashboard` prints a login link for the dashboard.
# docs/getting-started/compose.md explains how to add your application and HTTPS.
services:
  neurocache:
    build:
      context: .
      dockerfile: packaging/container/Dockerfile
    command: serve --edge 0.0.0.0:8080 --admin 0.0.0.0:9001 --set admin.require_login=true --insecure --cache-size 1GiB --origin http://app:80
    ports:
      - "8080:8080"
      # The dashboard has no TLS, so publish it only on loopback.
      - "127.0.0.1:9001:9001"
    volumes:
      - data:/var/lib/neurocache
    read_only: true
    healthcheck:
      test: ["CMD", "neurocache", "ctl", "health"]
      interval: 15s
      timeout: 10s
      start_period: 30s
    # Docker's default of 10 s would abort requests that are still draining.
    stop_grace_period: 60s
    restart: unless-stopped
    depends_on:
      - app

  # Replace this with your application. It needs no published port.
  app:
    image: docker.io/library/nginx:stable-alpine
    restart: unless-stopped

volumes:
  data:
