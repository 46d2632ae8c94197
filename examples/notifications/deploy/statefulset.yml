# Three nodes with stores, in place of the Deployment of `kubernetes.yml`. Name your image below, and apply both files:
#
#     kubectl apply -f kubernetes.yml -f statefulset.yml --selector 'storage!=none'

apiVersion: apps/v1
kind: StatefulSet
metadata: { name: notifications }
spec:
  replicas: 3
  serviceName: notifications-nodes
  podManagementPolicy: Parallel # One node alone does not become ready. A rollout still replaces one at a time.
  volumeClaimTemplates:
    - metadata: { name: data }
      spec: { accessModes: [ReadWriteOnce], resources: { requests: { storage: 2Gi } } }
  selector: { matchLabels: { app: notifications } }
  template:
    metadata: { labels: { app: notifications } }
    spec:
      terminationGracePeriodSeconds: 65 # 5 for `preStop`, 50 for clients, handlers and streams, and a reserve.
      automountServiceAccountToken: false
      # A new volume belongs to root. This gives it to the image's user.
      securityContext: { fsGroup: 65534, fsGroupChangePolicy: OnRootMismatch }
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
            - { name: EXOSPHERE_STORE, value: /data/store }
            - { name: EXOSPHERE_HTTP, value: "0.0.0.0:8080" }
            - { name: EXOSPHERE_BIND, value: "0.0.0.0:5701" }
            - { name: EXOSPHERE_DNS, value: "notifications-nodes:5701" }
            - { name: EXOSPHERE_MIN_NODES, value: "2" } # A majority of `replicas`.
            - { name: EXOSPHERE_STANDBY, value: "true" } # Under a licence, wait for a seat instead of exiting.
            - { name: EXOSPHERE_CONTROL, value: "0.0.0.0:7080" }
            - { name: EXOSPHERE_CONTROL_BEHIND_PROXY, value: "true" }
            - { name: EXOSPHERE_PUBLISH_TOPICS, value: "@user/*,/project/*" }
          volumeMounts: [{ name: data, mountPath: /data }]
          # A large store takes its time to load.
          startupProbe: { httpGet: { path: /livez, port: http }, periodSeconds: 2, failureThreshold: 150 }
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
