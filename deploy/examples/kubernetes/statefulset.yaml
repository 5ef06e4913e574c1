# An ordinary StatefulSet, but for its two classes.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: store
spec:
  selector:
    matchLabels: { app: store }
  template:
    metadata:
      labels: { app: store }
    spec:
      runtimeClassName: godwit-mobile
      securityContext: { fsGroup: 999 }
      containers:
        - name: redis
          image: redis:7
          args: [redis-server, --protected-mode, "no", --dir, /data, --appendonly, "yes"]
          ports: [{ name: redis, containerPort: 6379 }]
          resources:
            requests: { cpu: 50m, memory: 64Mi }
          readinessProbe:
            tcpSocket: { port: redis }
          livenessProbe:
            exec: { command: [redis-cli, ping] }
            timeoutSeconds: 5
          volumeMounts: [{ name: data, mountPath: /data }]
  volumeClaimTemplates:
    - metadata: { name: data }
      spec:
        storageClassName: godwit
        accessModes: [ReadWriteOnce]
        resources:
          requests: { storage: 1Gi }
---
apiVersion: v1
kind: Service
metadata:
  name: store
spec:
  selector: { app: store }
  ports: [{ port: 6379, targetPort: redis }]
