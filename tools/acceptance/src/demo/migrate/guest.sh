
# Follows the recorder: two echo connections, and a pattern in memory that is checked and rewritten without a break.
nc -ll -p 7 -e cat &
(until nc CLIENT 9000 -e cat; do sleep 1; done) &
pattern() { yes "file $1 pass $2" | head -c 262144; }
(
    pass=0 checked=0 bad=0
    while :; do
        for file in $(seq 16); do
            if [ $pass -gt 0 ]; then
                pages=$(pattern "$file" $((pass - 1)) | cmp -l - "/run/pattern-$file" |
                    awk '{ seen[int(($1 - 1) / 4096)] } END { for (page in seen) n++; print n + 0 }')
                checked=$((checked + 64)) bad=$((bad + pages))
                echo "$checked $bad" >/run/pages.new && mv /run/pages.new /run/pages
            fi
            pattern "$file" $pass 1<>"/run/pattern-$file"
        done
        pass=$((pass + 1))
    done
) &
