# Scrape targets. The interval is short so that a dead node is noticed quickly.
global:
  scrape_interval: 5s
  scrape_timeout: 4s
  evaluation_interval: 15s

rule_files: [alerts.yml]

scrape_configs:
  - job_name: qmesh
    static_configs:
      - targets: [lobby:9464, hall:9464, attic:9464, load:9464]
