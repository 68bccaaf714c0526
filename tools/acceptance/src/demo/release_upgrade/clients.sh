# The load of the release upgrade demo, and the count of its failures. No client repeats a request.

# Each is a function that sends the request with a number, and succeeds only if the answer is the expected one.
CLIENTS=(reader author clerk intruder citizen accountant bookkeeper balancer)
# A restarting application's requests wait for up to a minute.
REQUEST_S=70

# visit APP PATH OPTION…
visit() { curl -sS --max-time $REQUEST_S --cacert ca.pem --connect-to "::$(<router):" "https://$1.apps.internal$2" "${@:3}"; }
# has TEXT COMMAND…: whether the command succeeds, and prints that text.
has() {
    local answer
    answer=$("${@:2}") && [[ $answer = *"$1"* ]] || { echo "${answer:0:300}" >&2 && false; }
}
rest() { visit wordpress "/?rest_route=/wp/v2/$1" --fail-with-body -b wordpress/cookies -H "X-WP-Nonce: $(<nonce)" "${@:2}"; }
# ledger OPTION…: psql, for at most $LIMIT_S. A client that awaits an answer does not notice that its connection has ended.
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
        read -rt $REQUEST_S answer <&"${SESSION[0]}" && [ "$answer" = "$1" ] || { cat bookkeeper.errors >&2 && false; }
}

# A drain moves a database's public address, which ends the connections to it. Only the lasting session is excused for that.
is_closed_session() { [[ $1 = bookkeeper && -e upgrading ]] && grep -q 'connection to server was lost' "load/$1.error"; }

# run_client NAME: writes a line `ok|closed|failed NUMBER SECONDS TIME [ERROR]` for each request.
run_client() {
    local number=0 started outcome
    until [ -e stop ]; do
        started=$SECONDS number=$((number + 1))
        if "$1" $number >"load/$1.error" 2>&1; then
            outcome=ok
        elif is_closed_session "$1"; then
            outcome=closed
        else
            outcome=failed
        fi
        echo "$outcome $number $((SECONDS - started)) $(date -u +%T) $(tr '\n' ' ' <"load/$1.error")" >>"load/$1.log"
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

count_requests() {
    local client
    grep -v ^ok load/*.log >&2 || true
    for client in "${CLIENTS[@]}"; do figure "slowest_${client}_s" "$(cut -d' ' -f3 "load/$client.log" | sort -n | tail -n 1)"; done
    figure requests "$(cat load/*.log | wc -l)"
    figure closed_database_sessions "$(cat load/*.log | count ^closed)"
    figure failed_requests "$(cat load/*.log | count ^failed)"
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
