# Three brokers without authentication, which need zookeeper.yaml. Clients use kavka:9092.
# See docs/containers.md.
apiVersion: v1
kind: Service
metadata:
  name: kavka
spec:
  # A reassignment can make all brokers unready at once, although they serve clients.
  publishNotReadyAddresses: true
  selector: { app.kubernetes.io/name: kavka }
  ports:
    - { name: kafka, port: 9092 }
---
apiVersion: v1
kind: Service
metadata:
  name: kavka-brokers
spec:
  clusterIP: None
  # A broker's advertised name must resolve before the broker can become ready.
  publishNotReadyAddresses: true
  selector: { app.kubernetes.io/name: kavka }
  ports:
    - { name: replication, port: 9091 }
    - { name: kafka, port: 9092 }
    - { name: http, port: 9999 }
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: kavka
spec:
  maxUnavailable: 1
  selector:
    matchLabels: { app.kubernetes.io/name: kavka }
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: kavka
spec:
  replicas: 3
  serviceName: kavka-brokers
  # After an outage, any broker may have the latest records. Updates still go one pod at a time.
  podManagementPolicy: Parallel
  selector:
    matchLabels: { app.kubernetes.io/name: kavka }
  template:
    metadata:
      labels: { app.kubernetes.io/name: kavka }
      annotations:
        prometheus.io/scrape: "true"
        prometheus.io/port: "9999"
    spec:
      automountServiceAccountToken: false
      # The variables for Services, such as KAFKA_PORT, look like settings.
      enableServiceLinks: false
      terminationGracePeriodSeconds: 120
      securityContext:
        runAsNonRoot: true
        runAsUser: 999
        runAsGroup: 999
        fsGroup: 999
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: { type: RuntimeDefault }
      affinity:
        podAntiAffinity:
          # Only preferred, so that a single node can run the example. Require it in production.
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: { app.kubernetes.io/name: kavka }
      containers:
        - name: kavka
          image: localhost/kavka # Replace this with the name and tag in your registry.
          imagePullPolicy: IfNotPresent
          env:
            - name: POD
              valueFrom:
                fieldRef: { fieldPath: metadata.name }
            - name: NAMESPACE
              valueFrom:
                fieldRef: { fieldPath: metadata.namespace }
            - name: ADDRESS
              value: $(POD).kavka-brokers.$(NAMESPACE).svc
            - name: KAVKA_CFG_BROKER_ID
              valueFrom:
                fieldRef: { fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']" }
            - name: KAVKA_CFG_ZOOKEEPER_CONNECT
              value: zookeeper-1.zookeeper:2181,zookeeper-2.zookeeper:2181,zookeeper-3.zookeeper:2181/kafka
            - name: KAVKA_CFG_ZOOKEEPER_CONNECTION_TIMEOUT_MS # ZooKeeper may start later.
              value: "300000"
            - name: KAVKA_CFG_LISTENERS
              value: REPLICATION://:9091,PLAINTEXT://:9092
            - name: KAVKA_CFG_ADVERTISED_LISTENERS
              value: REPLICATION://$(ADDRESS):9091,PLAINTEXT://$(ADDRESS):9092
            - name: KAVKA_CFG_LISTENER_SECURITY_PROTOCOL_MAP
              value: REPLICATION:PLAINTEXT,PLAINTEXT:PLAINTEXT
            - name: KAVKA_CFG_INTER_BROKER_LISTENER_NAME
              value: REPLICATION
            - name: KAVKA_CFG_DEFAULT_REPLICATION_FACTOR
              value: "3"
            - name: KAVKA_CFG_MIN_INSYNC_REPLICAS
              value: "2"
            - name: KAVKA_CFG_MANAGEMENT_METRICS_OPEN
              value: "true"
          ports:
            - { name: replication, containerPort: 9091 }
            - { name: kafka, containerPort: 9092 }
            - { name: http, containerPort: 9999 }
          startupProbe:
            httpGet: { path: /livez, port: http }
            periodSeconds: 5
            timeoutSeconds: 10
            failureThreshold: 60
          livenessProbe:
            httpGet: { path: /livez, port: http }
            timeoutSeconds: 10
            failureThreshold: 6
          # Updates and the disruption budget wait until the broker is back in every ISR.
          readinessProbe:
            httpGet: { path: /readyz/in-sync, port: http }
            periodSeconds: 5
            timeoutSeconds: 10
          resources:
            requests: { cpu: 250m, memory: 1Gi }
            limits: { memory: 1Gi } # This includes the page cache.
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: data, mountPath: /var/lib/kavka }
            - { name: tmp, mountPath: /tmp }
      volumes:
        - { name: tmp, emptyDir: {} }
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: { storage: 10Gi }
