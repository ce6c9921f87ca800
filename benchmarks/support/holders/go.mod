module licraft/holders

go 1.19
