#!/bin/sh
# Copies the files of the collector, Prometheus and Grafana from /deploy to /configuration, readable by all.
set -eu

cd /configuration
rm -rf dashboards
# Grafana logs an error for each of these directories that is missing.
mkdir -p provisioning/alerting provisioning/dashboards provisioning/datasources provisioning/plugins
cp /deploy/collector.yaml /deploy/prometheus.yml /deploy/alerts.yml .
cp /deploy/grafana/sources.yaml provisioning/datasources
cp /deploy/grafana/folders.yaml provisioning/dashboards
cp -R /deploy/grafana/dashboards .
chmod -R a+rX .
