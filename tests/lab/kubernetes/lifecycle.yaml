# Each step adds a word to /data/steps. A container's exit code is the number of words at its end.
apiVersion: v1
kind: Pod
metadata: { name: lifecycle, labels: { app: lifecycle }, finalizers: [example.com/test] }
spec:
  runtimeClassName: godwit-mobile
  volumes: [{ name: data, emptyDir: {} }]
  initContainers:
    - name: init
      image: busybox:1
      command: [sh, -c, "sleep 1; echo init >>/data/steps"]
      volumeMounts: &data [{ name: data, mountPath: /data }]
    - name: side
      image: busybox:1
      restartPolicy: Always
      command: [sh, -c, "trap 'exit `wc -l </data/steps`' TERM; sleep 3; echo side >>/data/steps; httpd -f -p 81 & wait"]
      startupProbe: { tcpSocket: { port: 81 }, periodSeconds: 1, failureThreshold: 100 }
      volumeMounts: *data
  containers:
    - name: main
      image: busybox:1
      command:
        - sh
        - -c
        - trap 'sleep 1; echo term >>/data/steps; exit `wc -l </data/steps`' TERM; httpd -f -p 80 -h /data & wait
      ports: [{ name: http, containerPort: 80 }]
      lifecycle:
        postStart: { exec: { command: [sh, -c, "echo post >>/data/steps; touch /data/alive /data/ready"] } }
        preStop: { exec: { command: [sh, -c, "echo pre >>/data/steps"] } }
      livenessProbe: { exec: { command: [cat, /data/alive] }, periodSeconds: 2, timeoutSeconds: 20, failureThreshold: 1 }
      readinessProbe: { httpGet: { port: http, path: /ready }, periodSeconds: 1, timeoutSeconds: 20, failureThreshold: 1 }
      volumeMounts: *data
