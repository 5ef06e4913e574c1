{{- range .Values.namespaces }}
---
# Refuses every eviction, so `kubectl drain` waits until the site has moved the Pod. A budget for bare Pods must be a number.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: { name: godwit, namespace: {{ quote . }} }
spec:
  minAvailable: 1000000
  selector:
    matchExpressions: [{ key: godwit.io/container, operator: Exists }]
{{- end }}
