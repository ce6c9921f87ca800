"""`licraft setup`: make this machine a license server. Start reading at `command.setup`."""
