"""A reference model of licraft's rules, and a test that real pools agree with it.

The model is written from the manual, and imports nothing from licraft. Read it in this order:

    vocabulary           license codes, policy rules, requests, operations and responses
    sold                 whether claims fit into what the vendor sold
    state                who holds what
    sites                how a parent and its sites differ from one pool
    obstacles            the types for a way to serve a request, and for what prevents it
    terms                the obstacles that come from codes with different terms
    admission            the ways to serve one request, and what stands in their way
    responses            which grants and denials are right, and who may pass whom in the queue
    bookings             bookings that start later or change their size
    model                how operations, timers and responses change the state
    counts               the numbers that views must show

The rest is the test:

    generator            random configurations, each with a random subset of licraft's traits
    busy_generator       full pools with waiting requests, license renewals and withdrawn terms
    seeds                which configuration a seed stands for
    wire                 translation between the vocabulary and licraft's formats
    driver               performs operations on an `InProcessPool`, and collects its responses
    offline_application  verifies an offline seat on each of its days
    terminal             runs commands on a server's responses, and reads their tables and wording
    denials              reads the numbers in denials and in `licraft why`
    health               checks that all views have the same health verdict
    views                reads the numbers in all other views
    usage                compares the usage report and the statements with the whole run
    run                  plays a configuration on a pool and on the model, and shrinks failures
    site_driver          the driver for a parent with sites, and their links
    site_run             the run for a parent with sites
    exercised            which traits a run has really used
    regressions          named traces on which a pool and the model once disagreed
    suite                the command line, `python -m tests.consistency`
"""
