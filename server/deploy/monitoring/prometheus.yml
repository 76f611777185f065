# A Prometheus configuration for one Basalt cluster. See docs/operating/monitoring.md.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - alerts.yml

scrape_configs:
  - job_name: basalt
    # An HTTP port that is not on a loopback address needs HTTPS and a password. See docs/SECURITY.md.
    static_configs:
      # List the HTTP address of every instance.
      - targets: ["127.0.0.1:5327", "127.0.0.1:5328", "127.0.0.1:5329"]
