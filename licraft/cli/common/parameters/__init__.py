"""The options, arguments and parameter types that several commands have in common."""
