# Three nodes of one mesh in Kubernetes. Issue their certificates outside the cluster, where the CA key is:
#
#   qmesh ca init --mesh demo
#   for node in qmesh-0 qmesh-1 qmesh-2; do qmesh ca issue "$node" --out secrets; done
#   kubectl create secret generic qmesh-certificates --from-file=secrets
#   kubectl apply -f qmesh.yaml
#
# No pod has the CA key, so renew the certificates within 90 days: repeat the loop with `--renew`, replace the
# Secret, and run `kubectl rollout restart statefulset`. The probes need no certificate.
#
# Build the image from examples/deploy/Dockerfile, and push it to a registry that the cluster can reach.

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
            # Each node mounts only the directory with its own certificate.
            - { name: certificates, mountPath: /secrets, subPathExpr: $(POD), readOnly: true }
            - { name: data, mountPath: /data }
      volumes:
        - name: certificates
          secret:
            secretName: qmesh-certificates
            defaultMode: 0440
            # After the first revocation, `ca issue` also writes revoked-ID.txt, where ID is that of your CA. A key
            # that the Secret lacks fails the mount, so add it only then, for each pod:
            #   - { key: revoked-ID.txt, path: qmesh-0/revoked-ID.txt }
            # Without it, a pod with an empty volume knows no revocations until it reaches a peer that has them.
            items:
              - { key: qmesh-0.pem, path: qmesh-0/qmesh-0.pem }
              - { key: qmesh-0.key.pem, path: qmesh-0/qmesh-0.key.pem }
              - { key: authority.pem, path: qmesh-0/authority.pem }
              - { key: qmesh-1.pem, path: qmesh-1/qmesh-1.pem }
              - { key: qmesh-1.key.pem, path: qmesh-1/qmesh-1.key.pem }
              - { key: authority.pem, path: qmesh-1/authority.pem }
              - { key: qmesh-2.pem, path: qmesh-2/qmesh-2.pem }
              - { key: qmesh-2.key.pem, path: qmesh-2/qmesh-2.key.pem }
              - { key: authority.pem, path: qmesh-2/authority.pem }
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
