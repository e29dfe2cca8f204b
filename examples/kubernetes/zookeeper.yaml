# Three ZooKeeper servers without authentication, for cluster.yaml.
apiVersion: v1
kind: ConfigMap
metadata:
  name: zookeeper
data:
  zoo.cfg: |
    dataDir=/data
    clientPort=2181
    tickTime=2000
    initLimit=10
    syncLimit=5
    autopurge.purgeInterval=1
    admin.enableServer=false
    # A server's own name may not resolve yet when it starts.
    quorumListenOnAllIPs=true
    server.1=zookeeper-1.zookeeper:2888:3888
    server.2=zookeeper-2.zookeeper:2888:3888
    server.3=zookeeper-3.zookeeper:2888:3888
---
apiVersion: v1
kind: Service
metadata:
  name: zookeeper
spec:
  clusterIP: None
  # The servers must find each other to become ready.
  publishNotReadyAddresses: true
  selector: { app.kubernetes.io/name: zookeeper }
  ports:
    - { name: client, port: 2181 }
    - { name: quorum, port: 2888 }
    - { name: election, port: 3888 }
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: zookeeper
spec:
  maxUnavailable: 1
  selector:
    matchLabels: { app.kubernetes.io/name: zookeeper }
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: zookeeper
spec:
  replicas: 3
  ordinals: { start: 1 } # ZooKeeper's ids start at 1.
  serviceName: zookeeper
  # The first server cannot become ready without a second one.
  podManagementPolicy: Parallel
  selector:
    matchLabels: { app.kubernetes.io/name: zookeeper }
  template:
    metadata:
      labels: { app.kubernetes.io/name: zookeeper }
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 1000
        runAsGroup: 1000
        fsGroup: 1000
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
                  matchLabels: { app.kubernetes.io/name: zookeeper }
      containers:
        - name: zookeeper
          image: docker.io/library/zookeeper:3.8
          command: [bash, -c, "echo $ID > /data/myid && exec zkServer.sh start-foreground"]
          env:
            - name: ID
              valueFrom:
                fieldRef: { fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']" }
            - name: JVMFLAGS # A replaced pod has a new address, so cache lookups only briefly.
              value: -Xmx256m -Dsun.net.inetaddr.ttl=1
          # On a busy node, the liveness probe would kill a server that is still starting.
          startupProbe:
            exec:
              command: [bash, -c, "exec 3<>/dev/tcp/127.0.0.1/2181 && echo srvr >&3 && grep -q . <&3"]
            timeoutSeconds: 10
            failureThreshold: 60
          livenessProbe:
            exec:
              command: [bash, -c, "exec 3<>/dev/tcp/127.0.0.1/2181 && echo srvr >&3 && grep -q . <&3"]
            periodSeconds: 30
            timeoutSeconds: 10
            failureThreshold: 6
          # A server reports its mode only while it is part of a quorum.
          readinessProbe:
            exec:
              command: [bash, -c, "exec 3<>/dev/tcp/127.0.0.1/2181 && echo srvr >&3 && grep -q Mode: <&3"]
            # Cluster DNS can give brokers the old address for 30 s. The next server must wait.
            initialDelaySeconds: 30
            timeoutSeconds: 10
          resources:
            requests: { cpu: 100m, memory: 512Mi }
            limits: { memory: 512Mi }
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: data, mountPath: /data }
            - { name: config, mountPath: /conf/zoo.cfg, subPath: zoo.cfg }
            - { name: tmp, mountPath: /tmp }
      volumes:
        - { name: config, configMap: { name: zookeeper } }
        - { name: tmp, emptyDir: {} }
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: { storage: 2Gi }
