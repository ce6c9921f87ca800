"""`licraft demo`: a complete pool on this machine, with simulated users and failures."""
