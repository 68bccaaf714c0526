//! The sentences of this crate that reach users.

scp_model::catalogue! {
    gate_does_not_answer() = "the gate does not answer";

    key_not_on_server_yet() = "its encryption key is not available on this server yet";

    response_not_http() = "its response is not HTTP";
    cannot_use_proxy(value, error) = "cannot use the proxy {value}: {error}";
    refuses_login() = "refuses the login";
    needs_login() = "needs a login";
    forbids_connections(target) = "forbids connections to {target}";
    cannot_reach(target) = "cannot reach {target}";
    proxy_status(value, why, status) = "the proxy {value} {why} (status {status})";
}
