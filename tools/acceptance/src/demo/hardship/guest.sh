#!/bin/sh
# Answers one request a connection on port 7: `write N` makes record N durable, and `read N` prints the first N records.
# Both bypass the guest's page cache.
cat >/run/serve <<'END'
#!/bin/sh
first=1000000
read -r verb number
case $verb in
    write) echo "$number" | dd of=/dev/vda bs=512 seek=$((first + number)) oflag=direct conv=fsync,notrunc,sync ;;
    read) set -o pipefail && dd if=/dev/vda bs=32768 skip=$((first / 64)) count=$((number / 64 + 1)) iflag=direct | tr -d '\000' ;;
    *) false ;;
esac 2>/dev/null && echo done
END
chmod 755 /run/serve
nc -ll -p 7 -e /run/serve &
