apiVersion: v1
kind: Service
metadata: { name: postgres }
spec:
  selector: { app: postgres }
  ports: [{ port: 5432, targetPort: sql }]
---
apiVersion: apps/v1
kind: StatefulSet
metadata: { name: postgres }
spec:
  serviceName: postgres
  selector:
    matchLabels: { app: postgres }
  template:
    metadata:
      labels: { app: postgres }
    spec:
      runtimeClassName: godwit-mobile
      securityContext: { fsGroup: 2000, fsGroupChangePolicy: OnRootMismatch }
      initContainers:
        - name: init
          image: postgres:17
          env: &env
            - { name: PATH, value: "/usr/lib/postgresql/17/bin:/usr/bin" }
            - { name: PGDATA, value: /data/pgdata }
          command: [sh, -ec]
          args:
            - |
              echo init >>/data/starts
              if [ ! -d $PGDATA ]; then
                initdb --no-sync --auth trust -c listen_addresses='*' -c shared_buffers=32MB -c jit=off
                echo 'host all all all trust' >>$PGDATA/pg_hba.conf
              fi
          volumeMounts: [{ name: data, mountPath: /data }]
      containers:
        - name: postgres
          image: postgres:17
          env: *env
          command: [postgres]
          ports: [{ name: sql, containerPort: 5432 }]
          resources:
            requests: { cpu: 100m, memory: 128Mi }
            limits: { memory: 384Mi }
          startupProbe: { tcpSocket: { port: sql }, periodSeconds: 1, failureThreshold: 120 }
          # One failure would restart it.
          livenessProbe: { exec: { command: [pg_isready, -t, "30"] }, periodSeconds: 2, timeoutSeconds: 30, failureThreshold: 1 }
          readinessProbe: { exec: { command: [psql, -c, SELECT 1] }, periodSeconds: 3, timeoutSeconds: 30 }
          lifecycle:
            preStop: { exec: { command: [pg_ctl, stop, -m, fast] } }
          volumeMounts:
            - { name: data, mountPath: /data }
            - { name: socket, mountPath: /var/run/postgresql }
            - { name: shm, mountPath: /dev/shm }
        # It finds the server by the shared socket, keeps one connection on loopback, and exits if that breaks.
        - name: monitor
          image: postgres:17
          env: [{ name: PATH, value: "/usr/lib/postgresql/17/bin:/usr/bin" }, { name: PGAPPNAME, value: monitor }]
          command: [sh, -ec]
          args:
            - |
              until pg_isready -q; do sleep 1; done
              printf '%s\n' 'CREATE TABLE IF NOT EXISTS beats ();' 'INSERT INTO beats DEFAULT VALUES \watch 0.2' >/tmp/beat.sql
              exec psql -h 127.0.0.1 -v ON_ERROR_STOP=1 -o /dev/null -f /tmp/beat.sql
          volumeMounts: [{ name: socket, mountPath: /var/run/postgresql }]
      volumes:
        - { name: socket, emptyDir: {} }
        - { name: shm, emptyDir: { medium: Memory } }
  volumeClaimTemplates:
    - metadata: { name: data }
      spec:
        storageClassName: godwit
        accessModes: [ReadWriteOnce]
        resources:
          requests: { storage: 1Gi }
