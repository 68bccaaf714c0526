# The load of the release upgrade demo, and the count of its failures. No client repeats a request.

# Each is a function that sends the request with a number, and succeeds only if the answer is the expected one.
CLIENTS=(reader author clerk intruder citizen accountant bookkeeper balancer)
# A restarting application's requests wait for up to a minute.
REQUEST_S=70
# All servers have acted on a move within this time of its event.
MOVE_S=5

# visit APP PATH OPTION…
visit() { curl -sS --max-time $REQUEST_S --cacert ca.pem --connect-to "::$(<router):" "https://$1.apps.internal$2" "${@:3}"; }
# has TEXT COMMAND…: whether the command succeeds, and prints that text.
has() {
    local answer
    answer=$("${@:2}") && [[ $answer = *"$1"* ]] || { echo "${answer:0:300}" >&2 && false; }
}
rest() { visit wordpress "/?rest_route=/wp/v2/$1" --fail-with-body -b wordpress/cookies -H "X-WP-Nonce: $(<nonce)" "${@:2}"; }
# ledger OPTION…: psql, for at most $LIMIT_S. A client that awaits an answer does not notice that release 0.4 has dropped its connection.
ledger() {
    PGPASSWORD=$(<ledger.password) PGCONNECT_TIMEOUT=$REQUEST_S \
        timeout --verbose "${LIMIT_S:-$REQUEST_S}" psql -XqAt -v ON_ERROR_STOP=1 -h "$(<ledger-address)" -U ledger ledger "$@"
}

# staff_logs_in BROWSER
staff_logs_in() {
    local browser=(-L -b "$1.cookies" -c "$1.cookies") form
    form=$(visit register / "${browser[@]}" -o /dev/null -w '%{url_effective}') &&
        has 'PERMITS for maria.' visit scp-login "/${form#https://*/}" "${browser[@]}" -d user=maria \
            --data-urlencode "password=$(<slapd/password.txt)"
}

reader() { has 'Câmara de Águeda' visit wordpress / --fail-with-body; }
author() { has '"id":' rest 'posts&_fields=id' -d "status=publish&title=post-$1"; }
# This session began under the release.
clerk() { has 'PERMITS for maria.' visit register / -L -b desk.cookies -c desk.cookies; }
intruder() { has 'status 303' visit register / -w ' status %{http_code}'; }
citizen() { has accepted visit portal / -d "letter=letter-$1"; }
accountant() { ledger -c "INSERT INTO entries VALUES ('accountant', $1)"; }
balancer() { has member curl -sS --max-time $REQUEST_S "http://$(<router):20080/"; }

# Keeps its connection, as a desktop program does. It connects again only after a failure.
bookkeeper() {
    local answer
    [ -n "${SESSION_PID:-}" ] || { coproc SESSION { LIMIT_S=infinity ledger 2>bookkeeper.errors; }; }
    echo "INSERT INTO entries VALUES ('bookkeeper', $1) RETURNING number;" >&"${SESSION[1]}" &&
        read -rt $REQUEST_S answer <&"${SESSION[0]}" && [ "$answer" = "$1" ] && return

    # After a timeout, psql still awaits the answer.
    local session=${SESSION_PID:-}
    [ -z "$session" ] || { pkill -P "$session"; wait "$session"; }
    cat bookkeeper.errors >&2
    false
}

# run_client NAME: writes a line `ok|failed NUMBER SECONDS END [ERROR]` for each request.
run_client() {
    local number=0 started outcome
    until [ -e stop ]; do
        started=$EPOCHSECONDS number=$((number + 1))
        if "$1" $number >"load/$1.error" 2>&1; then outcome=ok; else outcome=failed; fi
        echo "$outcome $number $((EPOCHSECONDS - started)) $EPOCHSECONDS $(tr '\n' ' ' <"load/$1.error")" >>"load/$1.log"
        sleep 0.5
    done
    touch "load/$1.ended"
}

start_load() {
    local client
    mkdir load
    for client in "${CLIENTS[@]}"; do daemon "$client" bash "$0" run_client "$client"; done
    for client in "${CLIENTS[@]}"; do eventually grep -q ^ok "load/$client.log"; done
    eventually has_reported
}

stop_load() {
    local client
    touch stop
    for client in "${CLIENTS[@]}"; do eventually test -e "load/$client.ended"; done
    scpctl app cron remove wordpress report
    eventually has_no_running_job
}

acknowledged() { awk '$1 == "ok" { print $2 }' "load/$1.log"; }

# times_of KIND [SERVER]: the times of these events, in seconds.
times_of() {
    local id=${2:+$(json node show "${2:-}" | jq -er .id)}
    json events --all ${id:+--id "$id"} | jq --arg kind "$1" 'select(.kind == $kind) | .time[:19] + "Z" | fromdate'
}
# servers_with COMMAND…: those on which it prints the database's public address.
servers_with() {
    local server
    for server in "${SERVERS[@]}"; do
        if grep -qwFf ledger-address <(on "$server" "$@" 2>&1 || true); then echo "$server"; fi
    done
}

# Prints `CLIENT FROM TO` for the seconds in which a server with release 0.4 gives up a client's connections.
excuses() {
    local holder standby left returned moved
    # The address leaves its server at that one's drain, and stays with the standby until the drain ends.
    holder=$(<ledger-holder)
    standby=$(servers_with ip -all netns exec nft list map inet scp in_tcp | grep -vx "$holder")
    left=$(times_of node_drain_started "$holder")
    returned=$(times_of node_schedulable_set "$holder" | tail -n 1)
    printf "%s $left $((left + MOVE_S))\n" accountant bookkeeper
    if (($(times_of node_drain_started "$standby") > returned)); then
        printf "%s $returned $((returned + MOVE_S))\n" accountant bookkeeper
    else
        # An upgraded standby keeps a lasting session for ten minutes.
        echo "bookkeeper $((returned + 600)) $((returned + 600 + MOVE_S))"
    fi
    for moved in $(times_of vm_migrated); do echo "balancer $((moved - MOVE_S)) $moved"; done
}

count_requests() {
    local client
    for client in "${CLIENTS[@]}"; do figure "slowest_${client}_s" "$(cut -d' ' -f3 "load/$client.log" | sort -n | tail -n 1)"; done
    figure requests "$(cat load/*.log | wc -l)"

    excuses | tee excuses >&2
    for client in "${CLIENTS[@]}"; do
        awk -v client="$client" '
            FILENAME == "excuses" { if ($1 == client) until[$2] = $3; next }
            $1 == "failed" {
                for (from in until) if ($4 >= from + 0 && $4 - $3 <= until[from]) $1 = "interrupted"
                print $1, client, substr($0, length($1) + 2)
            }' excuses "load/$client.log"
    done | tee failures >&2
    figure interrupted_requests "$(count ^interrupted failures)"
    figure failed_requests "$(count ^failed failures)"
}

count_writes() {
    local client
    {
        query wordpress "$BLOGGER" 'SELECT post_title FROM wp_posts' | sed 's/^post-/author /'
        ledger -F ' ' -c 'SELECT * FROM entries'
    } | sort >stored
    for client in author accountant bookkeeper; do acknowledged $client | sed "s/^/$client /"; done | sort >written
    figure writes "$(wc -l <written)"
    figure lost_writes "$(comm -23 written stored | tee -a /dev/stderr | wc -l)"
}

# The city lists only the recent tasks, so the scenes collect them.
reports() { json app show wordpress | jq -c '.tasks[] | select(.cron == "report")'; }
note_jobs() { reports >>jobs.json; }
has_reported() { reports | jq -es 'any(.phase == "succeeded")'; }
has_no_running_job() { reports | jq -es 'all(.phase != "pending" and .phase != "running")'; }

count_jobs() {
    local minutes failed
    note_jobs
    jq -s 'group_by(.number) | map(last)' jobs.json >runs.json
    minutes=$(jq 'map(.created_at[:16] + ":00Z" | fromdate / 60) | max - min + 1' runs.json)
    failed=$(jq -c '.[] | select(.phase != "succeeded")' runs.json | tee -a /dev/stderr | wc -l)
    figure jobs "$(jq length runs.json)"
    figure failed_jobs $((failed + minutes - $(jq length runs.json)))
}

# received_with PROTOCOL NUMBER: whether Postfix has noted that protocol in the letter.
received_with() { grep -rlx "Subject: letter-$2" $POSTFIX/mail | xargs grep -w "with $1"; }

count_mails() {
    acknowledged citizen | sed 's/.*/ana letter-&\nrui letter-&/' >letters
    query wordpress "$BLOGGER" 'SELECT id FROM reports' | sed 's/^/ana report-/' >>letters
    eventually has_all_letters || missing >&2
    figure mails "$(wc -l <letters)"
    figure lost_mails "$(missing | wc -l)"
    figure duplicated_mails "$(received | uniq -d | wc -l)"
    expect 'the release sent mail without TLS' received_with ESMTP "$(acknowledged citizen | sed -n 1p)"
    expect 'mail uses TLS, despite the self-signed certificate' received_with ESMTPS "$(acknowledged citizen | tail -n 1)"
}
