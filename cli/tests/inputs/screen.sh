# A VNC viewer for screen.txt, at port 5901. Its connection is file descriptor 3.

# serve_screen COMMAND…: in the background, with its output in screen.log and its exit code in screen.exit.
serve_screen() {
    rm -f screen.log screen.exit
    { "$@" >screen.log 2>&1; echo $? >screen.exit; } >/dev/null 2>&1 &
    eventually grep 'until Ctrl-C' screen.log
}

receive() { dd bs=1 count="$1" status=none <&3 | od -An -tu1; }

# rfb_open: the handshake of RFB 3.8 without authentication. Prints the server's version and the size of the screen.
rfb_open() {
    local version init
    exec 3<>/dev/tcp/127.0.0.1/5901 && read -r version <&3 && echo "$version" && printf 'RFB 003.008\n' >&3 &&
        receive 2 >/dev/null && printf '\1' >&3 && receive 4 >/dev/null && printf '\1' >&3 && init=($(receive 24)) &&
        receive "${init[23]}" >/dev/null && echo "$((init[0] * 256 + init[1]))x$((init[2] * 256 + init[3]))"
}

rfb_ctrl_alt_del() {
    for down in 1 0; do
        for key in e3 e9 ff; do printf "\\4\\$down\\0\\0\\0\\0\\xff\\x$key"; done
    done >&3
}

# boots VM COUNT: whether the guest of guest_disk has started so often.
boots() { [ "$(scpctl vm log "$1" | grep -c ^up)" -ge "$2" ]; }
