"""A site's rules for the use of features, and their import from the files of other products.

`policy` reads the rules and decides by them, `who` matches people against expressions, and
`effects` finds the holders that a policy would refuse. `doubts` and `unclear` find likely mistakes.
`options_file` and `lsreserv` read the files of FlexNet, RLM and Sentinel; `imported` writes the
result as a policy. Nothing here reads a clock, a file or a socket.
"""
