"""What the benchmarks are built from: servers, load generators, controls and reports."""
