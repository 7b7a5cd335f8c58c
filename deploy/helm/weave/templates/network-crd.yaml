{{- if and .Values.secondaryNetworks.enabled .Values.hooks.enabled (include "weave.rendersCRD" (list . "network-attachment-definitions.k8s.cni.cncf.io")) -}}
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: network-attachment-definitions.k8s.cni.cncf.io
  annotations: {{- include "weave.crdAnnotations" . | nindent 4 }}
spec:
  group: k8s.cni.cncf.io
  scope: Namespaced
  names:
    plural: network-attachment-definitions
    singular: network-attachment-definition
    kind: NetworkAttachmentDefinition
    shortNames: [net-attach-def]
  versions:
    - name: v1
      served: true
      storage: true
      schema:
        openAPIV3Schema:
          type: object
          description: A network that pods can select by the annotation k8s.v1.cni.cncf.io/networks.
          properties:
            apiVersion: {type: string}
            kind: {type: string}
            metadata: {type: object}
            spec:
              type: object
              properties:
                config:
                  type: string
                  description: "The CNI configuration: JSON with one plugin, or a list of plugins."
{{- end }}
