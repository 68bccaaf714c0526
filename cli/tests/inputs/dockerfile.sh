# For dockerfile.txt. n2 is outside the city, and has the registry of compose.sh.

# `stamp` differs each time that the first stage runs. Both stages plant a link to `/`, through which a COPY goes.
permits_project() {
    mkdir -p permits/pages && echo first >permits/pages/index.html && echo hidden >permits/pages/notes.md
    echo '**/*.md' >permits/.dockerignore
    cat >permits/Dockerfile <<'DOCKERFILE'
ARG BASE=10.77.0.12:5000/box:1
FROM $BASE AS builder
ARG WORD=none
WORKDIR /out
RUN --mount=source=.dockerignore,target=/rules <<END
set -e
echo "$WORD ${SECRET:-unseen} $(cat /rules)" >word
cat /proc/sys/kernel/random/uuid >stamp
busybox ln -s / /up
END

FROM $BASE
RUN busybox ln -s / /up && busybox rm /bin/nc
COPY --from=builder --chown=www-data --chmod=700 /out /up/etc/image /site/
COPY <<END /up/etc/planted-by-a-build
inside
END
COPY pages /site
USER www-data
EXPOSE 9000
CMD ["httpd", "-f", "-p", "9000", "-h", "/site"]
DOCKERFILE
}

build_permits() {
    scpctl app push permits --var WORD=tulip --env SECRET=swordfish --registry-ca registry/ca.crt --memory 64MiB --share-size 128MiB
}

permits_page() { page "$1" "https://permits.apps.internal/${2:-}"; }

# A stand-in for Vite, so that the build needs no registry.
atlas_site() {
    mkdir -p atlas/vite && echo source >atlas/index.html && echo '{"name": "vite", "version": "1.0.0"}' >atlas/vite/package.json
    jq -n '{scripts: {build: "mkdir -p dist && echo built >dist/index.html"}, devDependencies: {vite: "file:vite"}}' >atlas/package.json
}
