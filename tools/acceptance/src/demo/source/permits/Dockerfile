ARG REGISTRY

# `stamp` differs each time that this stage runs.
FROM ${REGISTRY}/forge:1 AS builder
COPY site /site
RUN busybox chmod +x /site/cgi-bin/* && cat /proc/sys/kernel/random/uuid >/site/stamp

FROM ${REGISTRY}/forge:1
COPY --from=builder /site /site
EXPOSE 8080
CMD ["sh", "/site/start"]
COPY edition /site/edition
