module licraft

go 1.19
