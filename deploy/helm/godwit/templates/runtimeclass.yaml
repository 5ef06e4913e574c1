apiVersion: node.k8s.io/v1
kind: RuntimeClass
metadata:
  name: godwit
  # Sites read these values here. `helm upgrade --reuse-values` from an earlier chart lacks them.
  annotations:
    godwit.io/kubelet-port: {{ ternary .Values.kubeletPort 10270 (hasKey .Values "kubeletPort") | int | quote }}
    godwit.io/accept-unenforced-network-policies: {{ .Values.acceptUnenforcedNetworkPolicies | default false | quote }}
    godwit.io/ignored-taints: {{ .Values.ignoredTaints | default list | join "," | quote }}
handler: godwit
