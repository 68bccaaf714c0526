x-php: &php
  image: ${REGISTRY:?}/php:${VERSION:-1}
  restart: unless-stopped
  mem_limit: 128m
  environment:
    DATABASE_URL: postgres://desk:${DB_PASSWORD:?}@db/tickets?connect_timeout=5
  volumes:
    - ./code:/code:ro
    - attachments:/data
  depends_on:
    db:
      condition: service_healthy
    redis:
      condition: service_healthy

services:
  web:
    image: ${REGISTRY}/nginx:1
    restart: unless-stopped
    mem_limit: 64m
    ports:
      - "8080:80"
    volumes:
      - ./nginx.conf:/etc/nginx/nginx.conf:ro
      - attachments:/data:ro
    depends_on:
      php:
        condition: service_healthy

  php:
    <<: *php
    command: -S 0.0.0.0:9000 /code/index.php
    stop_signal: SIGINT
    healthcheck:
      test: wget -qO- http://127.0.0.1:9000/
      interval: 1s
      start_period: 1m

  worker:
    <<: *php
    command: /code/worker.php
    init: true

  redis:
    image: ${REGISTRY}/redis:1
    command: redis-server --protected-mode no --appendonly yes --appendfsync always
    restart: unless-stopped
    mem_limit: 64m
    volumes:
      - queue:/data
    healthcheck:
      test: redis-cli ping | grep PONG
      interval: 1s
      start_period: 1m

  db:
    image: postgres:15
    environment:
      POSTGRES_USER: desk
      POSTGRES_PASSWORD: ${DB_PASSWORD}
      POSTGRES_DB: tickets
    volumes:
      - database:/var/lib/postgresql/data
    healthcheck:
      test: [CMD, pg_isready]

volumes:
  attachments:
  queue:
  database:
