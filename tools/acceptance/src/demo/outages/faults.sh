# The outages. Each has an application of its own, so no report of one counts for another.
# An outage NAME may define deploy_NAME, cause_NAME and repair_NAME, which get its service. Without them, site/control.php acts.

declare -A SERVICE_OF=(
    [firewall]=portal
    [used_up_connections]=library
    [expired_certificate]=museum
    [stopped_directory]=payroll
    [full_database]=cemetery
    [failing_pages]=parking
    [bad_query]=permits
    [redirect_to_error]=tourism
    [redirect_loop]=schools
    [refused_logins]=water
    [read_only_database]=elections
    [locked_table]=harbour
    [hanging_pages]=buses
    [full_share]=theatre
    [maintenance_page]=kennel
    [blank_pages]=recycling
    [denied_pages]=swimming
    [deleted_code]=allotments
    [missing_pages]=heritage
    [error_text]=planning
)
# The outages of a wave happen together.
WAVES=(
    'used_up_connections expired_certificate stopped_directory failing_pages redirect_to_error hanging_pages full_share locked_table missing_pages'
    'full_database refused_logins read_only_database bad_query redirect_loop maintenance_page denied_pages blank_pages deleted_code error_text'
)

outages() {
    local wave
    # Citizens give up after this many seconds.
    echo 15 >patience

    # The firewall stops every site, so the portal is still the only one.
    visit_pages portal
    outage firewall
    stop portal

    for wave in "${WAVES[@]}"; do
        echo "--- $wave, after $SECONDS s" >&2
        in_parallel deploy_for $wave
        in_parallel outage $wave
        in_parallel remove $wave
    done
    count_outages
}

count_outages() {
    figure outages "$(count -E '_outcome "(reported|missed)"' figures)"
    figure outages_not_caused "$(count '_outcome "not caused"' figures)"
    figure outages_missed "$(count '_outcome "missed"' figures)"
    figure outages_not_cleared "$(count '_cleared_s null' figures)"
}

# act STEP OUTAGE: calls the outage's own function for that step, or else the usual one.
act() {
    if declare -F "$1_$2" >/dev/null; then "$1_$2" "${SERVICE_OF[$2]}"; else "$1" "${SERVICE_OF[$2]}" "$2"; fi
}
deploy_for() { act deploy "$1"; }
deploy() { push_disposable "$1" && visit_pages "$1"; }
cause() { control "$1" "$2"; }
repair() { control "$1" none; }

outage() {
    local service=${SERVICE_OF[$1]} since=$EPOCHREALTIME
    act cause "$1"
    compare detection "$1" "$service" "$since" | tee -a figures >&2

    act repair "$1"
    compare recovery "$1" "$service" "$EPOCHREALTIME" | tee -a figures >&2
}

remove() {
    local service=${SERVICE_OF[$1]}
    stop "$service"
    delete_service "$service"
}

# with_database SERVICE ENGINE: one member keeps the city light.
with_database() {
    scpctl --quiet db create "$1" --engine "$2" --members 1 --memory 256MiB --storage 512MiB --wait >/dev/null
    push_disposable "$1" --db "$1"
    eventually control "$1" install
    visit_pages "$1"
}
deploy_used_up_connections() { with_database "$1" postgres; }
deploy_refused_logins() { with_database "$1" postgres; }
repair_refused_logins() { scpctl --quiet db restart "$1" --wait; }
deploy_read_only_database() { with_database "$1" postgres; }
deploy_full_database() { with_database "$1" postgres; }
repair_full_database() { repair "$1" && scpctl --quiet db resize "$1" --storage 1GiB --wait; }

# Hanging requests occupy all of the application's workers, so no request can repair these two.
deploy_locked_table() { with_database "$1" mysql; }
repair_locked_table() { scpctl app restart "$1" --wait; }
repair_hanging_pages() { scpctl app restart "$1" --wait; }

deploy_full_share() { push "$1" --share-size 64MiB && visit_pages "$1"; }
repair_full_share() { scpctl share resize "$1-files" 256MiB --wait; }

# Two requests in three are for the page with the bad query.
deploy_bad_query() { push_disposable "$1" && visit "$1" citizens "$1.apps.internal" / /index.php/news /index.php/news; }

# Only a page that has worked can go missing.
has_had_requests() { [ "$(wc -l <"requests/$1")" -ge "$2" ]; }
deploy_missing_pages() { deploy "$1" && eventually has_had_requests "$1" 12; }

deploy_stopped_directory() { push_disposable "$1" --staff-group Clerks && visit "$1" clerks "$1.apps.internal"; }
cause_stopped_directory() { directory stop; }
repair_stopped_directory() { directory start $TOWN; }

cause_firewall() {
    local server
    for server in "${SERVERS[@]}"; do
        on "$server" nft 'add table inet host; add chain inet host input { type filter hook input priority 0; };
            add rule inet host input iifname eth0 tcp dport { 80, 443 } drop'
    done
}
repair_firewall() {
    local server
    for server in "${SERVERS[@]}"; do on "$server" nft delete table inet host; done
}

# certify SERVICE SECONDS: the town's CA signs a certificate for the service's own host name, which expires after that time.
certify() {
    local year_s=$((365 * 86400))
    FAKETIME=$(printf %+d $(($2 - year_s))) LD_PRELOAD=$(echo /usr/lib/*/faketime/libfaketime.so.1) \
        openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 365 -subj "/CN=$1.town.example" \
        -CA slapd/ca.pem -CAkey slapd/ca.key -addext "subjectAltName=DNS:$1.town.example" -addext basicConstraints=CA:FALSE \
        -keyout "$1.key" -out "$1.pem" 2>/dev/null
    cat slapd/ca.pem >>"$1.pem"
}
replace_certificate() { certify "$@" && scpctl certificate set "$1.town.example" --certificate "$1.pem" --key "$1.key"; }
deploy_expired_certificate() {
    push_disposable "$1"
    certify "$1" $((25 * 86400))
    scpctl app route add "$1" "$1.town.example" --certificate "$1.pem" --key "$1.key"
    visit "$1" citizens "$1.town.example" "${PAGES[@]}"
}
# The advance notice has been sent by the time of the expiry, as in real life.
cause_expired_certificate() { replace_certificate "$1" 45; }
repair_expired_certificate() { replace_certificate "$1" $((25 * 86400)); }
