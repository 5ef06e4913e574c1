apiVersion: v1
kind: Pod
metadata: { name: sharing, labels: { app: sharing } }
spec:
  runtimeClassName: godwit-mobile
  terminationGracePeriodSeconds: 1
  securityContext:
    runAsUser: 1000
    fsGroup: 2000
    sysctls: [{ name: net.ipv4.ip_unprivileged_port_start, value: "70" }]
  initContainers:
    - name: init
      image: shell:1
      command: [sh, -c, "echo init >>/disk/file; echo init >>/memory/file"]
      volumeMounts: &whole [{ name: disk, mountPath: /disk }, { name: memory, mountPath: /memory }]
  containers:
    - name: whole
      image: shell:1
      command: [sh, -c, "exec 3>>/memory/file; while :; do sleep 60; done"]
      volumeMounts: *whole
    - name: parts
      image: shell:1
      command: [sh, -c, "exec 3</etc/file 4>/part/open; while :; do sleep 60; done"]
      volumeMounts:
        - { name: disk, mountPath: /etc/file, subPath: file, readOnly: true }
        - { name: disk, mountPath: /part, subPath: new/part }
        - { name: memory, mountPath: /dev/shm }
  volumes:
    - { name: disk, emptyDir: {} }
    - { name: memory, emptyDir: { medium: Memory, sizeLimit: 8Mi } }
