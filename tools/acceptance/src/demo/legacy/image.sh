#!/bin/sh
# image.sh RELEASE: writes image.tar, in the format of `docker save`. Like vendors' images, it starts as root, gives its volume to
# its own user, and serves port 80 as that user. A POST to /cgi-bin/store?NAME stores the file /files/NAME.
set -eu
mkdir -p root/bin root/data root/www/cgi-bin saved
ldd /bin/busybox 2>/dev/null | grep -o '/[^ ]*' | xargs cp -L --parents -t root /bin/busybox
for tool in sh id chown chmod head httpd; do ln -s busybox "root/bin/$tool"; done
ln -s /data root/www/files
echo "The archive" >root/www/index.html
printf %s "$1" >root/www/release.txt
cat >root/start <<'END'
#!/bin/sh
set -e
[ "$(id -u)" = 0 ] || { echo "this image must start as root" >&2; exit 1; }
chown 33:33 /data
chmod 700 /data
exec httpd -f -p 80 -u 33:33 -h /www
END
cat >root/www/cgi-bin/store <<'END'
#!/bin/sh
printf 'Content-Type: text/plain\r\n\r\n'
[ "$(id -u)" = 33 ] && head -c "$CONTENT_LENGTH" >"/data/$QUERY_STRING" && printf stored
END
chmod 755 root/start root/www/cgi-bin/store
tar -C root -cf saved/layer.tar .
cat >saved/config.json <<END
{"architecture": "$(dpkg --print-architecture)", "os": "linux",
 "config": {"Entrypoint": ["/start"], "Env": ["PATH=/bin"], "ExposedPorts": {"80/tcp": {}}, "Volumes": {"/data": {}}},
 "rootfs": {"type": "layers", "diff_ids": ["sha256:$(sha256sum <saved/layer.tar | cut -d ' ' -f 1)"]}}
END
echo '[{"Config": "config.json", "RepoTags": ["archive:latest"], "Layers": ["layer.tar"]}]' >saved/manifest.json
tar -C saved -cf image.tar manifest.json config.json layer.tar
rm -r root saved
