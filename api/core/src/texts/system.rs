//! The common errors of the operating system, in the words of `io::Error`.

scp_model::catalogue! {
    os_not_permitted() = "Operation not permitted (os error 1)";
    os_no_such_file() = "No such file or directory (os error 2)";
    os_input_output() = "Input/output error (os error 5)";
    os_permission_denied() = "Permission denied (os error 13)";
    os_no_space() = "No space left on device (os error 28)";
    os_read_only() = "Read-only file system (os error 30)";
    os_broken_pipe() = "Broken pipe (os error 32)";
    os_address_in_use() = "Address already in use (os error 98)";
    os_network_unreachable() = "Network is unreachable (os error 101)";
    os_connection_reset() = "Connection reset by peer (os error 104)";
    os_not_connected() = "Transport endpoint is not connected (os error 107)";
    os_timed_out() = "Connection timed out (os error 110)";
    os_connection_refused() = "Connection refused (os error 111)";
    os_no_route() = "No route to host (os error 113)";
}
