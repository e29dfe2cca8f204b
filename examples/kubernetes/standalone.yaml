# One broker without authentication. Clients use kavka:9092.
# See docs/containers.md.
apiVersion: v1
kind: Service
metadata:
  name: kavka
spec:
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
    - { name: kafka, port: 9092 }
    - { name: http, port: 9999 }
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: kavka
spec:
  replicas: 1 # More would be unrelated brokers. For a cluster, use cluster.yaml.
  serviceName: kavka-brokers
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
            - name: KAVKA_CFG_ADVERTISED_LISTENERS
              value: PLAINTEXT://$(ADDRESS):9092
            - name: KAVKA_CFG_MANAGEMENT_METRICS_OPEN
              value: "true"
          ports:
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
          readinessProbe:
            httpGet: { path: /readyz, port: http }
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
