read -r image <image-reference
printf '%s\n' "$image" >/tmp/pulled-image
mkdir -p blobs/sha256 /tmp/certificates /tmp/layers /tmp/live-release
[ -z "${SCP_REGISTRY_CA:-}" ] || printf '%s\n' "$SCP_REGISTRY_CA" >/tmp/certificates/ca.crt
echo '{}' >/tmp/login.json
if [ -n "${SCP_REGISTRY_USER:-}" ]; then
    # printf is built in, so the password is on no command line.
    login=$(printf '%s:%s' "${SCP_REGISTRY_USER%@*}" "${SCP_REGISTRY_PASSWORD:-}" | base64 -w0)
    printf '{"auths": {"%s": {"auth": "%s"}}}' "${SCP_REGISTRY_USER##*@}" "$login" >/tmp/login.json
fi

# Moves the live release's intact blobs to /tmp/layers. That directory also gets a link to each blob that this build pulls.
collect_live_blobs() {
    find /tmp/live-release -type f -path '*/blobs/sha256/*' -exec sha256sum {} + | while read -r sum file; do
        [ "$sum" != "${file##*/}" ] || mv -f "$file" /tmp/layers
    done
    rm -rf /tmp/live-release
}

# Prints the image's name at the mirror of its registry, if that has one. SCP_IMAGE_MIRRORS has REGISTRY=URL for each mirror.
name_at_mirror() {
    case ${image%%/*} in
    "$image") registry=images path=library/$image ;;
    *[.:]* | localhost) registry=${image%%/*} path=${image#*/} ;;
    *) registry=images path=$image ;;
    esac

    for mirror in ${SCP_IMAGE_MIRRORS:-}; do
        [ "${mirror%%=*}" != "$registry" ] || echo "${mirror#*=https://}/$path"
    done
}

# copy_image NAME: prints skopeo's output, its process id, and last its exit status. It skips the layers that blobs/sha256 has.
copy_image() {
    # A conversion would drop HEALTHCHECK and change the digest. Only --debug shows Retry-After.
    skopeo --debug --insecure-policy copy --preserve-digests --remove-signatures --digestfile /tmp/pulled-digest \
        --src-authfile /tmp/login.json --src-cert-dir /tmp/certificates "docker://$1" oci:. 2>&1 &
    echo "pid $!"
    status=0
    wait $! 2>/dev/null || status=$?
    echo "exit $status"
}

# Prints when a rate limit ends, given skopeo's line about Retry-After. Fails unless that is over a minute away.
# skopeo repeats such a request four times, but waits a minute at most, so it outlasts only shorter limits.
end_of_long_limit() {
    retry_after=${1#*header \\\"}
    retry_after=${retry_after%%\\*}
    case $retry_after in
    *[!0-9]*) ;;
    *) retry_after="$retry_after seconds" ;;
    esac

    end=$(date -d "$retry_after" +%s 2>/dev/null) || return 1
    [ $((end - $(date +%s))) -gt 60 ] && date -ud "@$((end + 59))" '+%F %R'
}

# Logs the output of copy_image, stores its last message, and returns its status.
follow_copy() {
    message=
    pid=
    while IFS= read -r line; do
        case $line in
        'pid '*) pid=${line#pid } ;;
        'exit '*)
            printf '%s\n' "$message" >/tmp/pull-errors
            return "${line#exit }"
            ;;
        *"Detected 'Retry-After' header"*)
            end=$(end_of_long_limit "$line") || continue
            kill "$pid"
            echo "Rate limit until $end UTC" | tee /tmp/pull-errors
            return 1
            ;;
        *' level=debug '*) ;;
        *)
            message=$line
            printf '%s\n' "$message"
            ;;
        esac
    done
    return 1
}

# skopeo's own --retry-times repeats no 5xx in Debian 12, and does repeat a connection that a firewall blocks.
is_transient() {
    grep -Eq -e '(HTTP status:|from registry) 5[0-9][0-9]' -e '(:|unexpected) EOF' -e 'connection reset|broken pipe' \
        -e 'stream error|GOAWAY|connection lost' -e 'TLS handshake timeout|read: connection timed out' /tmp/pull-errors && return
    # A registry that was reached before is probably restarting.
    [ "$attempt" -gt 1 ] && grep -q 'connection refused' /tmp/pull-errors
}

# pull NAME: copies the image, and repeats that after a transient failure.
pull() {
    echo "Pulling $1"
    attempt=1
    attempts_max=4
    pause_s=1
    until copy_image "$1" | follow_copy; do
        status=$?
        is_transient || return $status
        if [ $attempt = $attempts_max ]; then
            echo "Giving up after $attempt attempts" | tee /tmp/pull-errors
            return $status
        fi

        echo "Attempt $attempt of $attempts_max failed; retrying in $pause_s s"
        sleep $pause_s
        attempt=$((attempt + 1))
        pause_s=$((pause_s * 3))
    done
}

# is_silent NAME: whether that image's mirror has given no answer in 8 seconds. skopeo would wait for over a minute.
# The result holds for the build's other images. A cache may need longer for a manifest, so only the first request counts.
is_silent() {
    ! grep -qsxF "${1%%/*}" /tmp/silent-mirrors || return 0

    probe_status=0
    timeout 8 skopeo --debug inspect --raw --authfile /tmp/login.json --cert-dir /tmp/certificates "docker://$1" \
        >/dev/null 2>/tmp/mirror-probe || probe_status=$?
    [ $probe_status = 124 ] && ! grep -q 'Ping .* status' /tmp/mirror-probe && echo "${1%%/*}" >>/tmp/silent-mirrors
}

# pull_with_mirror NAME: pulls the image from its mirror, where it has that name, or else from its own registry.
pull_with_mirror() {
    if ! is_silent "$1"; then
        ! pull "$1" || return 0
        echo "The mirror has failed, so the image's own registry is tried"
        [ ! -e /tmp/pull-errors ] || mv /tmp/pull-errors /tmp/mirror-errors
        pull "$image"
        return
    fi

    echo "The mirror does not answer, so the image's own registry is tried"
    ! pull "$image" || return 0

    # The mirror may only be slow. If not, skopeo's message has the address that cannot be reached.
    mv /tmp/pull-errors /tmp/registry-errors
    if pull "$1"; then
        rm /tmp/silent-mirrors
        return 0
    fi
    mv /tmp/pull-errors /tmp/mirror-errors
    mv /tmp/registry-errors /tmp/pull-errors
    return 1
}

# Leaves only the image's own blobs in the current directory, as regular files.
settle_blobs() {
    reused=0
    for blob in *; do
        if [ "$blob" != "$digest" ] && ! grep -q "sha256:$blob" "$digest"; then
            rm "$blob"
        elif [ -L "$blob" ]; then
            cp --remove-destination "/tmp/layers/$blob" "$blob"
            [ "$blob" = "$digest" ] || reused=$((reused + 1))
        else
            ln -sf "$PWD/$blob" /tmp/layers
        fi
    done
    [ $reused = 0 ] || echo "Unchanged layers that were not downloaded: $reused"
}

collect_live_blobs
find -L /tmp/layers -type f -exec ln -sf -t blobs/sha256 {} +

mirrored=$(name_at_mirror)
rm -f /tmp/mirror-errors
if [ -n "$mirrored" ]; then
    pull_with_mirror "$mirrored" || exit
else
    pull "$image" || exit
fi

digest=$(cut -d: -f2 /tmp/pulled-digest)
cd blobs/sha256
settle_blobs
kind=application/vnd.oci.image.manifest.v1+json
! grep -q vnd.docker.distribution.manifest.v2 "$digest" || kind=application/vnd.docker.distribution.manifest.v2+json
printf '{"schemaVersion": 2, "manifests": [{"mediaType": "%s", "digest": "sha256:%s", "size": %s}]}\n' \
    $kind "$digest" "$(wc -c <"$digest")" >../../index.json
cd ../..
echo '{"imageLayoutVersion": "1.0.0"}' >oci-layout
echo "${image%@*}@sha256:$digest" >image-reference
# Without the time of the pull, the same image gives the same archive.
touch -d @1 blobs/sha256/* index.json oci-layout image-reference
echo "Pulled $(cat image-reference)"
