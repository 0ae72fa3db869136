# Two nodes that store mailboxes, each in a file on its own volume. They join the mesh of qmesh.yaml, whose
# comments also apply here. If messages must survive the loss of a volume, use `--postgres` instead of claims.
#
# Install the nodes. Their own directory keeps the other nodes' keys out of their Secret:
#
#   for node in mail-0 mail-1; do qmesh ca issue "$node" --out mail-secrets; done
#   kubectl create secret generic mail-certificates --from-file=mail-secrets
#   kubectl apply -f mailboxes.yaml
#
# Renew the certificates:
#
#   for key in mail-secrets/mail-*.key.pem; do
#     qmesh ca issue "$(basename "$key" .key.pem)" --renew --out mail-secrets
#   done
#   kubectl create secret generic mail-certificates --from-file=mail-secrets --dry-run=client -o yaml |
#     kubectl replace -f -
#   kubectl rollout restart statefulset/mail
#   kubectl rollout status statefulset/mail
#
# Add a node:
#
#   qmesh ca issue mail-2 --out mail-secrets
#   kubectl create secret generic mail-certificates --from-file=mail-secrets --dry-run=client -o yaml |
#     kubectl replace -f -
#   sed -i.bak 's/^  replicas: .*/  replicas: 3/' mailboxes.yaml
#   kubectl apply -f mailboxes.yaml
#
# Remove one node at a time, after a restart that makes it hand over its mailboxes when it stops. Delete its
# claim only when `qmesh doctor` reports no node as away; otherwise raise `replicas` again, and repeat:
#
#   kubectl set env statefulset/mail --containers=node ON_STOP=hand-over
#   kubectl rollout status statefulset/mail
#   kubectl scale statefulset/mail --replicas=2
#   kubectl wait --for=delete pod/mail-2 --timeout=2m
#   sed -i.bak 's/^  replicas: .*/  replicas: 2/' mailboxes.yaml
#   kubectl apply -f mailboxes.yaml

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
      initContainers:
        - name: credentials
          image: qmesh:dev
          command:
            - /bin/sh
            - -ec
            - |
              cd /certificates
              if [ ! -e "$POD.pem" ]; then
                echo "add a certificate for $POD to the Secret mail-certificates" >&2
                exit 1
              fi
              cp -f "$POD.pem" "$POD.key.pem" authority.pem /secrets
              for list in revoked-*.txt; do [ ! -e "$list" ] || cp -f "$list" /secrets; done
          terminationMessagePolicy: FallbackToLogsOnError
          env:
            - name: POD
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
          resources:
            requests: { cpu: 10m, memory: 16Mi }
            limits: { memory: 64Mi }
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: certificates, mountPath: /certificates, readOnly: true }
            - { name: credentials, mountPath: /secrets }
      containers:
        - name: node
          image: qmesh:dev
          args:
            - mailbox
            - serve
            - --on-stop=$(ON_STOP)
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
            # A rolling update moves no messages. A pod's mailboxes are unavailable while it restarts.
            - { name: ON_STOP, value: keep }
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
            - { name: credentials, mountPath: /secrets, readOnly: true }
            - { name: data, mountPath: /data }
      volumes:
        - name: certificates
          secret:
            secretName: mail-certificates
            defaultMode: 0440
        - name: credentials
          emptyDir: { medium: Memory, sizeLimit: 4Mi }
  volumeClaimTemplates:
    - metadata: { name: data }
      spec:
        accessModes: [ReadWriteOnce]
        resources: { requests: { storage: 10Gi } }
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: mail
  labels: { app: mail }
spec:
  maxUnavailable: 1
  selector:
    matchLabels: { app: mail }
