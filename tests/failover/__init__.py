"""The table of the failover promise, for every kind of client, network path and fault.

While a majority of the servers is reachable, a running application keeps its seat, and a seat that
no failed server may hold is granted within 10 s.

A *run* is one pool with default settings, one fault and many clients, in virtual time. The servers,
Raft and the client library are the product's code, while sockets and load balancers are models. A
*cell* is the clients of a run that are in one situation (the *row*) and use one *path*. It reports
the worst of them. A cell that misses its row's limit must have a known cause.

`.ci/run` plays a part that reaches every cause. `make soak` plays seven mutants, and all cells with
three seeds.

    sockets      TCP connections and the server processes behind them
    balancers    nginx, HAProxy and a Kubernetes Service, with the shipped settings
    world        a pool, its network and its applications
    variants     the same with HTTPS, a limit per user, shared seats, own IDs, or as a site
    faults       what happens to the servers and the network
    stories      what the applications do meanwhile, and what they observe
    duplicates   the check that no application keeps two seats for one request
    table        the runs, the limits of the rows, and how a run is played
    causes       the known reasons why a cell misses its limit, each with an upper bound
    mutants      the product without each of the fixes that the table led to
    suite        the command line, `python -m tests.failover`
"""
