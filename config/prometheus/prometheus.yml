# Sample Prometheus configuration for a licraft pool. Copy the sections that you need into your own
# prometheus.yml. Put the rule files and your pool's `client.token` and `ca.crt` in the same
# directory, and make the token readable by Prometheus.

global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - licraft-alerts.yml
  # Needed only for dashboards and alerts that were built for flexlm_exporter.
  # - flexlm-names.yml

scrape_configs:
  - job_name: licraft
    authorization:
      credentials_file: client.token
    # For a pool without HTTPS, delete these two lines.
    scheme: https
    tls_config: {ca_file: ca.crt}
    static_configs:
      # All servers of the pool. The labels appear in dashboards and alerts.
      - targets: ["10.0.0.11:7700"]
        labels: {pool: acme, server: alpha}
      - targets: ["10.0.0.12:7700"]
        labels: {pool: acme, server: beta}
      - targets: ["10.0.0.13:7700"]
        labels: {pool: acme, server: gamma}
