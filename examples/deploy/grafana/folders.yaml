# Where Grafana finds the dashboards.
apiVersion: 1
providers:
  - name: qmesh
    folder: qmesh
    type: file
    allowUiUpdates: false
    options: { path: /configuration/dashboards }
