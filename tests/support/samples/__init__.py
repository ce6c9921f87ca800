"""Generated input: malformed and old license codes, license files and usage logs."""
