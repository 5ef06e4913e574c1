# Each Pod appends to /data/journal when it starts and when it is stopped.
apiVersion: apps/v1
kind: StatefulSet
metadata: { name: claims }
spec:
  selector: { matchLabels: { app: claims } }
  template:
    metadata: { labels: { app: claims } }
    spec:
      runtimeClassName: godwit-mobile
      securityContext: { runAsUser: 1000, fsGroup: 2000 }
      initContainers:
        - name: init
          image: busybox:1
          command: [sh, -c, "echo start >>/data/journal"]
          volumeMounts: [{ name: data, mountPath: /data }]
      containers:
        - name: main
          image: busybox:1
          command: [sh, -c, "trap 'echo stop >>/data/journal; exit' TERM; while :; do sleep 1d & wait; done"]
          envFrom: [{ secretRef: { name: claims } }]
          volumeMounts: [{ name: data, mountPath: /data }]
  volumeClaimTemplates:
    - metadata: { name: data }
      spec:
        storageClassName: godwit
        accessModes: [ReadWriteOnce]
        resources: { requests: { storage: 1Gi } }
