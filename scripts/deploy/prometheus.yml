# Prometheus for three moim nodes: put these parts into /etc/prometheus/prometheus.yml and change the addresses.
# Guide: src/docs/operate/monitoring.md.
#
# The nodes listen with --admin 10.0.0.1:3100 and --admin-tokens-file /etc/moim/operators. The first command writes the token for
# Prometheus, and beneath it the line for "operators":
#   (umask 077; set -C; moim token admin --role metrics --name prometheus > prometheus.token)
#   (umask 027; set -C; head -1 prometheus.token > /etc/prometheus/moim.token)
#   chgrp prometheus /etc/prometheus/moim.token
#   tail -1 prometheus.token >> /etc/moim/operators        on each node

rule_files:
  - moim-alerts.yml

scrape_configs:
  - job_name: moim
    scrape_interval: 15s
    authorization:
      credentials_file: /etc/prometheus/moim.token
    static_configs:
      - targets: ["10.0.0.1:3100", "10.0.0.2:3100", "10.0.0.3:3100"]
