# Two nodes that store mailboxes, each in a file on its own volume. They join the mesh of qmesh.yaml, whose
# comments also apply here:
#
#   for node in mail-0 mail-1; do qmesh ca issue "$node" --out secrets; done
#   kubectl create secret generic mail-certificates --from-file=secrets
#   kubectl apply -f mailboxes.yaml
#
# Before you lower `replicas`, apply `--on-stop=hand-over`. Delete a claim only when `qmesh doctor` reports no
# node as away. If messages must survive the loss of a volume, use `--postgres` instead of claims.

apiVersion: v1
kind: Service
metadata:
  name: mail
  labels: { app: mail }
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: { app: mail }
  ports:
    - { name: mesh, port: 4433, protocol: UDP }
    - { name: metrics, port: 9464, protocol: TCP }
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: mail
  labels: { app: mail }
spec:
  serviceName: mail
  replicas: 2
  podManagementPolicy: Parallel
  selector:
    matchLabels: { app: mail }
  template:
    metadata:
      labels: { app: mail }
      annotations:
        prometheus.io/scrape: "true"
        prometheus.io/port: "9464"
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      terminationGracePeriodSeconds: 40
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        seccompProfile: { type: RuntimeDefault }
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: { app: mail }
      containers:
        - name: node
          image: qmesh:dev
          args:
            - mailbox
            - serve
            # A rolling update moves no messages. A pod's mailboxes are unavailable while it restarts.
            - --on-stop=keep
            - --instance=node/mail-*
            - --cert=/secrets/$(POD).pem
            # In an IPv6 cluster: --listen=quic://[::]:4433 and --advertise=quic://[$(ADDRESS)]:4433.
            - --listen=quic://0.0.0.0:4433
            - --advertise=quic://$(ADDRESS):4433
            - --dns=qmesh.$(NAMESPACE).svc:4433
            # In an IPv6 cluster: --metrics=[::]:9464.
            - --metrics=0.0.0.0:9464
          env:
            - name: POD
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
            - name: NAMESPACE
              valueFrom: { fieldRef: { fieldPath: metadata.namespace } }
            - name: ADDRESS
              valueFrom: { fieldRef: { fieldPath: status.podIP } }
            - { name: OTEL_SERVICE_NAME, value: mail }
          ports:
            - { name: mesh, containerPort: 4433, protocol: UDP }
            - { name: metrics, containerPort: 9464, protocol: TCP }
          readinessProbe:
            httpGet: { path: /readyz, port: metrics }
            periodSeconds: 5
            timeoutSeconds: 5
          livenessProbe:
            httpGet: { path: /livez, port: metrics }
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 3
          startupProbe:
            httpGet: { path: /livez, port: metrics }
            periodSeconds: 1
            timeoutSeconds: 5
            failureThreshold: 60
          resources:
            # A million messages take about 500 MiB.
            requests: { cpu: 100m, memory: 256Mi }
            limits: { memory: 2Gi }
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: certificates, mountPath: /secrets, subPathExpr: $(POD), readOnly: true }
            - { name: data, mountPath: /data }
      volumes:
        - name: certificates
          secret:
            secretName: mail-certificates
            defaultMode: 0440
            items:
              - { key: mail-0.pem, path: mail-0/mail-0.pem }
              - { key: mail-0.key.pem, path: mail-0/mail-0.key.pem }
              - { key: authority.pem, path: mail-0/authority.pem }
              - { key: mail-1.pem, path: mail-1/mail-1.pem }
              - { key: mail-1.key.pem, path: mail-1/mail-1.key.pem }
              - { key: authority.pem, path: mail-1/authority.pem }
  volumeClaimTemplates:
    - metadata: { name: data }
      spec:
        accessModes: [ReadWriteOnce]
        resources: { requests: { storage: 10Gi } }
