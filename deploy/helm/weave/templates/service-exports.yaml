{{- if (.Values.cluster).name }}
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: weave-net-service-exports
  labels: {name: weave-net}
rules:
  - apiGroups: [""]
    resources: [services]
    verbs: [list, watch]
  - apiGroups: [discovery.k8s.io]
    resources: [endpointslices]
    verbs: [list, watch]
  - apiGroups: [multicluster.x-k8s.io]
    resources: [serviceexports]
    verbs: [list, watch]
  - apiGroups: [multicluster.x-k8s.io]
    resources: [serviceimports]
    verbs: [list, watch, create, update, delete]
  - apiGroups: [multicluster.x-k8s.io]
    resources: [serviceexports/status, serviceimports/status]
    verbs: [update]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: weave-net-service-exports
  labels: {name: weave-net}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: weave-net-service-exports}
subjects:
  - {kind: ServiceAccount, name: weave-net, namespace: {{ .Release.Namespace }}}
{{- range $kind, $short := dict "ServiceExport" "svcex" "ServiceImport" "svcim" }}
{{- if include "weave.rendersCRD" (list $ (printf "%ss.multicluster.x-k8s.io" (lower $kind))) }}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: {{ lower $kind }}s.multicluster.x-k8s.io
  annotations: {{- include "weave.crdAnnotations" $ | nindent 4 }}
spec:
  group: multicluster.x-k8s.io
  scope: Namespaced
  names: {kind: {{ $kind }}, singular: {{ lower $kind }}, plural: {{ lower $kind }}s, shortNames: [{{ $short }}]}
  versions:
    {{- range $version := list "v1alpha1" "v1beta1" }}
    - name: {{ $version }}
      served: true
      storage: {{ eq $version "v1beta1" }}
      subresources: {status: {}}
      additionalPrinterColumns:
        {{- if eq $kind "ServiceExport" }}
        - {name: Conflict, type: string, jsonPath: '.status.conditions[?(@.type=="Conflict")].status'}
        {{- else }}
        - {name: Type, type: string, jsonPath: .spec.type}
        - {name: IP, type: string, jsonPath: .spec.ips}
        {{- end }}
        - {name: Ready, type: string, jsonPath: '.status.conditions[?(@.type=="Ready")].status'}
        - {name: Age, type: date, jsonPath: .metadata.creationTimestamp}
      schema:
        openAPIV3Schema:
          type: object
          properties:
            status: {type: object, x-kubernetes-preserve-unknown-fields: true}
            {{- if eq $kind "ServiceExport" }}
            spec:
              type: object
              description: Exports the Service of the same name to all joined clusters.
              properties:
                exportedLabels: {type: object, additionalProperties: {type: string}}
                exportedAnnotations: {type: object, additionalProperties: {type: string}}
            {{- else }}
            spec:
              type: object
              description: A service that joined clusters export. Weave writes this object.
              x-kubernetes-preserve-unknown-fields: true
            {{- end }}
    {{- end }}
{{- end }}
{{- end }}
{{- end }}
