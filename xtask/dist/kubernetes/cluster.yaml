# A cluster of three nodes, for Kubernetes 1.32 or later. docs/server/kubernetes.md explains how to deploy it.
# Nothing here bootstraps a cluster, so this file is safe to apply at any time.

# Gives each pod a name for its peers and for native clients.
apiVersion: v1
kind: Service
metadata:
  name: raft-node-peers
  labels: {app.kubernetes.io/name: raft-node}
spec:
  clusterIP: None
  # No pod is ready before a majority has found each other.
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: raft-node}
  ports:
    - {name: raft-udp, port: 7401, protocol: UDP}
    - {name: raft-tcp, port: 7401, protocol: TCP}
    - {name: metrics, port: 9464}
---
# Sends clients of etcd's API to the pods that are ready.
apiVersion: v1
kind: Service
metadata:
  name: raft-node
  labels: {app.kubernetes.io/name: raft-node}
spec:
  selector: {app.kubernetes.io/name: raft-node}
  ports:
    - {name: etcd, port: 2379, targetPort: etcd}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: raft-node
  labels: {app.kubernetes.io/name: raft-node}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app.kubernetes.io/name: raft-node}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: raft-node
  labels: {app.kubernetes.io/name: raft-node}
spec:
  serviceName: raft-node-peers
  replicas: 3
  # The pod raft-node-1 is node 1.
  ordinals: {start: 1}
  # The first pod cannot become ready without a second one.
  podManagementPolicy: Parallel
  # A RollingUpdate ignores the disruption budget, and can stop a pod while another one is down.
  # Delete the pods one at a time, each after `raft-node status --can-stop ID --wait 5m`.
  updateStrategy: {type: OnDelete}
  selector:
    matchLabels: {app.kubernetes.io/name: raft-node}
  template:
    metadata:
      labels: {app.kubernetes.io/name: raft-node}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      terminationGracePeriodSeconds: 60
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {app.kubernetes.io/name: raft-node}
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app.kubernetes.io/name: raft-node}
      securityContext:
        runAsNonRoot: true
        runAsUser: 65534
        runAsGroup: 65534
        fsGroup: 65534
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: raft-node
          image: raft-node:0.5.0
          command: [raft-node, serve]
          env:
            - name: NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            # The number in the pod's name.
            - name: RAFT_NODE_ID
              valueFrom: {fieldRef: {fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']"}}
            - name: RAFT_NODE_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - {name: RAFT_NODE_CLUSTER, value: prod}
            # A pod with an empty volume waits for the bootstrap Job or for `raft-node member replace`.
            - {name: RAFT_NODE_JOIN, value: "true"}
            - name: RAFT_NODE_PEERS
              value: >-
                1=raft-node-1.raft-node-peers.$(NAMESPACE).svc:7401,
                2=raft-node-2.raft-node-peers.$(NAMESPACE).svc:7401,
                3=raft-node-3.raft-node-peers.$(NAMESPACE).svc:7401
            # Below the volume's root, which belongs to root and may have a lost+found.
            - {name: RAFT_NODE_DATA_DIR, value: /var/lib/raft-node/data}
            - {name: RAFT_NODE_LISTEN, value: "0.0.0.0:7401"}
            - {name: RAFT_NODE_TCP, value: "true"}
            - {name: RAFT_NODE_TLS_CA, value: /etc/raft-node/tls/ca.pem}
            - {name: RAFT_NODE_TLS_CRL, value: /etc/raft-node/tls/crl.pem}
            - {name: RAFT_NODE_TLS_CERT, value: /etc/raft-node/tls/node-$(RAFT_NODE_ID).pem}
            - {name: RAFT_NODE_TLS_KEY, value: /etc/raft-node/tls/node-$(RAFT_NODE_ID).key}
            - {name: RAFT_NODE_METRICS_LISTEN, value: "0.0.0.0:9464"}
            - {name: RAFT_NODE_ETCD_LISTEN, value: "0.0.0.0:2379"}
            - {name: RAFT_NODE_ETCD_CA, value: /etc/raft-node/tls/ca.pem}
            - {name: RAFT_NODE_ETCD_CERT, value: /etc/raft-node/tls/etcd.pem}
            - {name: RAFT_NODE_ETCD_KEY, value: /etc/raft-node/tls/etcd.key}
            - {name: RAFT_NODE_STORAGE_HISTORY_RETENTION_MS, value: 1h}
            # For commands that are run with `kubectl exec`.
            - {name: RAFT_CLIENT_CLUSTER, value: $(RAFT_NODE_CLUSTER)}
            - {name: RAFT_CLIENT_NODES, value: $(RAFT_NODE_PEERS)}
            - {name: RAFT_CLIENT_TLS_CA, value: /etc/raft-node/admin/ca.pem}
            - {name: RAFT_CLIENT_TLS_CERT, value: /etc/raft-node/admin/client-admin.pem}
            - {name: RAFT_CLIENT_TLS_KEY, value: /etc/raft-node/admin/client-admin.key}
          ports:
            - {name: raft-udp, containerPort: 7401, protocol: UDP}
            - {name: raft-tcp, containerPort: 7401, protocol: TCP}
            - {name: etcd, containerPort: 2379}
            - {name: metrics, containerPort: 9464}
          # /livez fails while the node opens its data. This allows an hour for that.
          startupProbe:
            httpGet: {path: /livez, port: metrics}
            periodSeconds: 2
            timeoutSeconds: 10
            failureThreshold: 1800
          # /livez needs no quorum, so no pod is restarted because others are down.
          livenessProbe:
            httpGet: {path: /livez, port: metrics}
            periodSeconds: 10
            timeoutSeconds: 10
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: metrics}
            periodSeconds: 2
            timeoutSeconds: 5
            failureThreshold: 2
          resources:
            requests: {cpu: 500m, memory: 1Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /var/lib/raft-node}
            # Without a subPath, so that renewed certificates and CRLs reach the running node.
            - {name: tls, mountPath: /etc/raft-node/tls, readOnly: true}
            - {name: admin, mountPath: /etc/raft-node/admin, readOnly: true}
            - {name: tmp, mountPath: /tmp}
      volumes:
        # The files belong to root and to the fsGroup. 288 is the mode 0440.
        - {name: tls, secret: {secretName: raft-node-tls, defaultMode: 288}}
        - {name: admin, secret: {secretName: raft-node-admin, defaultMode: 288}}
        - {name: tmp, emptyDir: {}}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 20Gi}
