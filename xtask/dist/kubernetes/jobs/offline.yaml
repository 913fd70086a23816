# Runs `recover` or `restore` on the volume of one node, while the StatefulSet is scaled to 0.
# Edit the three lines that are marked. As it is, this pod only reports what node 1 has.
apiVersion: v1
kind: Pod
metadata:
  name: raft-node-offline
  labels: {app.kubernetes.io/name: raft-node-offline}
spec:
  restartPolicy: Never
  automountServiceAccountToken: false
  enableServiceLinks: false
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
      command: [raft-node]
      args: [recover] # EDIT: the command
      # For `restore -`, with `kubectl attach -i`.
      stdin: true
      stdinOnce: true
      env:
        - name: NAMESPACE
          valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
        - {name: RAFT_NODE_ID, value: "1"} # EDIT: the node
        - {name: RAFT_NODE_CLUSTER, value: prod}
        - name: RAFT_NODE_PEERS
          value: >-
            1=raft-node-1.raft-node-peers.$(NAMESPACE).svc:7401,
            2=raft-node-2.raft-node-peers.$(NAMESPACE).svc:7401,
            3=raft-node-3.raft-node-peers.$(NAMESPACE).svc:7401
        - {name: RAFT_NODE_DATA_DIR, value: /var/lib/raft-node/data}
        - {name: RAFT_NODE_LISTEN, value: "0.0.0.0:7401"}
        - {name: RAFT_NODE_TLS_CA, value: /etc/raft-node/tls/ca.pem}
        - {name: RAFT_NODE_TLS_CERT, value: /etc/raft-node/tls/node-$(RAFT_NODE_ID).pem}
        - {name: RAFT_NODE_TLS_KEY, value: /etc/raft-node/tls/node-$(RAFT_NODE_ID).key}
      resources:
        requests: {cpu: 500m, memory: 1Gi}
      securityContext:
        allowPrivilegeEscalation: false
        readOnlyRootFilesystem: true
        capabilities: {drop: [ALL]}
      volumeMounts:
        - {name: data, mountPath: /var/lib/raft-node}
        - {name: tls, mountPath: /etc/raft-node/tls, readOnly: true}
  volumes:
    - {name: data, persistentVolumeClaim: {claimName: data-raft-node-1}} # EDIT: the node's volume
    - {name: tls, secret: {secretName: raft-node-tls, defaultMode: 288}}
