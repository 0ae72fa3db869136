# Three nodes of one mesh in Kubernetes. Build the image from examples/deploy/Dockerfile, push it to a
# registry that the cluster can reach, and name it in both `image` fields.
#
# Install the nodes. Run all commands in one directory outside the cluster, which keeps the CA key:
#
#   qmesh ca init --mesh demo
#   for node in qmesh-0 qmesh-1 qmesh-2; do qmesh ca issue "$node" --out secrets; done
#   kubectl create secret generic qmesh-certificates --from-file=secrets
#   kubectl apply -f qmesh.yaml
#
# Renew the certificates within 90 days, because no pod has the CA key. This also adds the current revocations
# to the Secret, so that a pod with an empty volume knows them from its start:
#
#   for key in secrets/qmesh-*.key.pem; do
#     qmesh ca issue "$(basename "$key" .key.pem)" --renew --out secrets
#   done
#   kubectl create secret generic qmesh-certificates --from-file=secrets --dry-run=client -o yaml |
#     kubectl replace -f -
#   kubectl rollout restart statefulset/qmesh
#   kubectl rollout status statefulset/qmesh
#
# Add a node. It needs its own certificate, and stays in the state Init until the Secret has one. Change
# `replicas` in this file, or the next `apply` removes the node again:
#
#   qmesh ca issue qmesh-3 --out secrets
#   kubectl create secret generic qmesh-certificates --from-file=secrets --dry-run=client -o yaml |
#     kubectl replace -f -
#   sed -i.bak 's/^  replicas: .*/  replicas: 4/' qmesh.yaml
#   kubectl apply -f qmesh.yaml

apiVersion: v1
kind: Service
metadata:
  name: qmesh
  labels: { app: qmesh }
spec:
  # Headless: the name resolves to all nodes, and serves as the seed. Calls never pass through it, because
  # nodes learn each other's addresses by gossip.
  clusterIP: None
  # A node that starts has to find the others before it is ready.
  publishNotReadyAddresses: true
  selector: { app: qmesh }
  ports:
    - { name: mesh, port: 4433, protocol: UDP }
    - { name: metrics, port: 9464, protocol: TCP }
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: qmesh
  labels: { app: qmesh }
spec:
  serviceName: qmesh
  replicas: 3
  # Nodes do not wait for each other.
  podManagementPolicy: Parallel
  selector:
    matchLabels: { app: qmesh }
  template:
    metadata:
      labels: { app: qmesh }
      annotations:
        prometheus.io/scrape: "true"
        prometheus.io/port: "9464"
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      # SIGTERM starts the drain: the node announces it by gossip, callers switch to other nodes, and calls in
      # flight get up to 25 s to finish. A preStop hook would only delay this.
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
            matchLabels: { app: qmesh }
      initContainers:
        # Copies this pod's files from the Secret, so that the node cannot read the keys of the others.
        # A `subPath` mount of a directory would become empty when the Secret changes.
        - name: credentials
          image: qmesh:dev
          command:
            - /bin/sh
            - -ec
            - |
              cd /certificates
              if [ ! -e "$POD.pem" ]; then
                echo "add a certificate for $POD to the Secret qmesh-certificates" >&2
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
            - serve
            - echo.Echo
            - clock.Clock
            # Once a policy restricts access, add --require-policy, so that nodes without one refuse all calls.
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
          ports:
            - { name: mesh, containerPort: 4433, protocol: UDP }
            - { name: metrics, containerPort: 9464, protocol: TCP }
          # Ready: the node and its services accept calls. A node is not ready while it drains, or after its
          # services have failed permanently.
          readinessProbe:
            httpGet: { path: /readyz, port: metrics }
            periodSeconds: 5
            timeoutSeconds: 5
          # Live: the node responds, and no service has failed permanently. Peers do not affect this probe.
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
            requests: { cpu: 100m, memory: 64Mi }
            limits: { memory: 512Mi }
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
            secretName: qmesh-certificates
            defaultMode: 0440
        - name: credentials
          emptyDir: { medium: Memory, sizeLimit: 4Mi }
  # The revocations, the policy and the stores of each node. They have to outlast a restart of all pods.
  volumeClaimTemplates:
    - metadata: { name: data }
      spec:
        accessModes: [ReadWriteOnce]
        resources: { requests: { storage: 1Gi } }
---
# Evict one pod at a time when cluster nodes are drained.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: qmesh
  labels: { app: qmesh }
spec:
  maxUnavailable: 1
  selector:
    matchLabels: { app: qmesh }
