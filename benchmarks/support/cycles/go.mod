module licraft/cycles

go 1.19
