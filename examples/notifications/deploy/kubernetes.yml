# Three nodes, for Kubernetes 1.30 or later. Name your image below, and create the secret first:
#
#     kubectl create secret generic notifications --from-env-file .env
#
# The nodes have no store: messages and sessions last for as long as one pod does. For maps, use `statefulset.yml`.

# For clients. Point your Ingress or Gateway here.
apiVersion: v1
kind: Service
metadata: { name: notifications }
spec:
  selector: { app: notifications }
  ports: [{ name: http, port: 80, targetPort: http }]
---
# For backends and operators. It speaks plain HTTP, so keep it inside the cluster.
apiVersion: v1
kind: Service
metadata: { name: notifications-control }
spec:
  selector: { app: notifications }
  ports: [{ name: control, port: 7080, targetPort: control }]
---
# Nodes find each other by this name. They must do so to become ready.
apiVersion: v1
kind: Service
metadata: { name: notifications-nodes }
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: { app: notifications }
  ports: [{ name: nodes, port: 5701, protocol: UDP }]
---
# If another policy restricts egress, it must allow DNS, and UDP to port 5701 of these pods.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: { name: notifications }
spec:
  podSelector: { matchLabels: { app: notifications } }
  policyTypes: [Ingress]
  ingress:
    - ports: [{ port: 8080 }]
    - ports: [{ port: 5701, protocol: UDP }]
      from: [{ podSelector: { matchLabels: { app: notifications } } }]
    # Backends and Prometheus: label their pods in this namespace, or their whole namespace.
    - ports: [{ port: 7080 }]
      from:
        - podSelector: { matchLabels: { notifications-control: allowed } }
        - namespaceSelector: { matchLabels: { notifications-control: allowed } }
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: { name: notifications }
spec:
  maxUnavailable: 1
  selector: { matchLabels: { app: notifications } }
---
apiVersion: apps/v1
kind: Deployment
metadata: { name: notifications, labels: { storage: none } }
spec:
  replicas: 3
  # If a licence has only as many seats as `replicas`, and no spare seat, the additional pod never becomes ready.
  # Then use `{ maxSurge: 0, maxUnavailable: 1 }`: see `docs/licensing.md`.
  strategy: { rollingUpdate: { maxSurge: 1, maxUnavailable: 0 } }
  # One node at a time. A rollout does not wait for a pod that drains, so this must exceed the grace period.
  minReadySeconds: 70
  selector: { matchLabels: { app: notifications } }
  template:
    metadata: { labels: { app: notifications } }
    spec:
      terminationGracePeriodSeconds: 65 # 5 for `preStop`, 50 for clients, handlers and streams, and a reserve.
      automountServiceAccountToken: false
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector: { matchLabels: { app: notifications } }
      containers:
        - name: node
          image: registry.example/notifications:1
          ports:
            - { name: http, containerPort: 8080 }
            - { name: control, containerPort: 7080 }
            - { name: nodes, containerPort: 5701, protocol: UDP }
          # EXOSPHERE_SECRET, EXOSPHERE_CONTROL_TOKEN, EXOSPHERE_METRICS_TOKEN and EXOSPHERE_PUBLISH_TOKEN,
          # and EXOSPHERE_LICENSE if your application has licences.
          envFrom: [{ secretRef: { name: notifications } }]
          env:
            - { name: EXOSPHERE_HTTP, value: "0.0.0.0:8080" }
            - { name: EXOSPHERE_BIND, value: "0.0.0.0:5701" }
            - { name: EXOSPHERE_DNS, value: "notifications-nodes:5701" }
            - { name: EXOSPHERE_MIN_NODES, value: "2" } # A majority of `replicas`.
            - { name: EXOSPHERE_STANDBY, value: "true" } # Under a licence, wait for a seat instead of exiting.
            - { name: EXOSPHERE_CONTROL, value: "0.0.0.0:7080" }
            - { name: EXOSPHERE_CONTROL_BEHIND_PROXY, value: "true" }
            - { name: EXOSPHERE_PUBLISH_TOPICS, value: "@user/*,/project/*" }
          readinessProbe: { httpGet: { path: /healthz, port: http }, periodSeconds: 2 }
          livenessProbe: { httpGet: { path: /livez, port: http }, timeoutSeconds: 5 }
          # Kubernetes still sends clients to a terminating pod for a moment.
          lifecycle: { preStop: { sleep: { seconds: 5 } } }
          resources: { requests: { cpu: 500m, memory: 512Mi } }
          securityContext:
            runAsNonRoot: true
            readOnlyRootFilesystem: true
            allowPrivilegeEscalation: false
            capabilities: { drop: [ALL] }
            seccompProfile: { type: RuntimeDefault }
