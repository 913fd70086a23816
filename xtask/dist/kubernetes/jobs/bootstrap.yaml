# Bootstraps the cluster of ../cluster.yaml. Apply it once, by hand, and delete it when it is complete.
# Keep it out of charts and GitOps: if all volumes were missing, it would bootstrap an empty cluster.
apiVersion: batch/v1
kind: Job
metadata:
  name: raft-node-bootstrap
spec:
  # The command waits for the nodes by itself. If one has a cluster already, it exits with 7 and changes nothing.
  backoffLimit: 0
  # A pod that could not start must not bootstrap days later.
  activeDeadlineSeconds: 900
  template:
    metadata:
      labels: {app.kubernetes.io/name: raft-node-bootstrap}
    spec:
      restartPolicy: Never
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 65534
        runAsGroup: 65534
        fsGroup: 65534
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: raft-node
          image: raft-node:0.5.0
          command: [raft-node, new-cluster, --timeout, 10m]
          env:
            - name: NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            - {name: RAFT_CLIENT_CLUSTER, value: prod}
            # This node names the other initial members.
            - {name: RAFT_CLIENT_NODES, value: "1=raft-node-1.raft-node-peers.$(NAMESPACE).svc:7401"}
            - {name: RAFT_CLIENT_TLS_CA, value: /etc/raft-node/admin/ca.pem}
            - {name: RAFT_CLIENT_TLS_CERT, value: /etc/raft-node/admin/client-admin.pem}
            - {name: RAFT_CLIENT_TLS_KEY, value: /etc/raft-node/admin/client-admin.key}
          resources:
            requests: {cpu: 100m, memory: 64Mi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: admin, mountPath: /etc/raft-node/admin, readOnly: true}
      volumes:
        - {name: admin, secret: {secretName: raft-node-admin, defaultMode: 288}}
