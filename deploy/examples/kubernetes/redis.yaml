apiVersion: godwit.io/v1alpha1
kind: MobilePod
metadata:
  name: redis
spec:
  template:
    metadata:
      labels: { app: redis }
    spec:
      containers:
        - name: redis
          image: redis:7
          args: [redis-server, --protected-mode, "no", --dir, /data, --appendonly, "yes"]
          ports: [{ name: redis, containerPort: 6379 }]
          resources:
            limits: { cpu: 500m, memory: 256Mi }
          readinessProbe:
            tcpSocket: { port: redis }
            periodSeconds: 2
          volumeMounts: [{ name: data, mountPath: /data }]
      volumes: [{ name: data, emptyDir: {} }]
---
apiVersion: v1
kind: Service
metadata:
  name: redis
spec:
  selector: { app: redis }
  ports: [{ port: 6379, targetPort: redis }]
