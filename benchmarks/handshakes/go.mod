module licraft/handshakes

go 1.19
