# Receives the traces of all nodes and forwards them to Jaeger. To use another backend, change the exporter;
# the nodes need no change.
receivers:
  otlp:
    protocols:
      grpc: { endpoint: "0.0.0.0:4317" }

processors:
  # The order matters: excess data is rejected before it is buffered.
  memory_limiter: { check_interval: 1s, limit_mib: 256, spike_limit_mib: 64 }
  batch: {}

exporters:
  otlp_grpc:
    endpoint: jaeger:4317
    # Jaeger runs on this host. For a remote host, set `ca_file` to its CA instead.
    tls: { insecure: true }

service:
  pipelines:
    traces: { receivers: [otlp], processors: [memory_limiter, batch], exporters: [otlp_grpc] }
