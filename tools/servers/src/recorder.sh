#!/bin/sh
# Writes numbered records to the disk, one a sector, and tells each number when it is safe there. Begins behind the last
# record that it finds; each run signs with a word of its own.
disk=/dev/vda first=1000000 most=100000
run=$(tr -dc a-f0-9 </dev/urandom | head -c 8)
at=0
# A thousand at a time, until there is an empty stretch.
while last=$(dd if=$disk bs=512 skip=$((first + at)) count=1000 2>/dev/null | tr -d '\000' | tail -n 1) && [ -n "$last" ]; do
    at=${last%% *}
done
echo "recorder $run begins behind $at" >/dev/console
(
    while [ "$at" -lt "$most" ]; do
        at=$((at + 1))
        echo "$at $run" | dd of=$disk bs=512 seek=$((first + at - 1)) conv=fsync,notrunc,sync 2>/dev/null &&
            echo "record $at $run" >/dev/console
    done
) &
