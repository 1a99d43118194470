{{- $name := include "amqbroker.fullname" . }}
{{- $isCluster := include "amqbroker.isCluster" . }}
{{- $certificates := $isCluster | empty | ternary (list "clients") (list "clients" "internal") }}
{{- $settings := mergeOverwrite (include "amqbroker.settings" . | fromYaml) (.Values.config | default dict) | toYaml }}
{{- $users := list }}
{{- range $user, $fields := .Values.users }}
{{- if kindIs "map" $fields }}
{{- /* This default cannot be in values.yaml, where Helm would merge it into narrower permissions. */}}
{{- $permissions := dict }}
{{- if and (has $user (list "admin" "app")) (not (hasKey $fields "permissions")) }}
{{- $permissions = dict "/" (dict "configure" ".*" "write" ".*" "read" ".*") }}
{{- end }}
{{- range $vhost, $rights := $fields.permissions }}
{{- if not (kindIs "invalid" $rights) }}
{{- $given := dict }}
{{- range $right, $pattern := $rights }}{{ $_ := set $given $right ($pattern | default "") }}{{ end }}
{{- $_ := set $permissions $vhost $given }}
{{- end }}
{{- end }}
{{- $users = append $users (merge (dict "name" $user "permissions" $permissions) (omit $fields "permissions")) }}
{{- end }}
{{- end -}}
apiVersion: apps/v1
kind: StatefulSet
{{ include "amqbroker.metadata" (list . "broker" "") }}
spec:
  replicas: {{ if .Values.maintenance }}0{{ else }}{{ int .Values.replicaCount }}{{ end }}
  # This field is immutable, so no tool can turn a single broker into a cluster, or the reverse.
  serviceName: {{ $name }}{{ if $isCluster }}-nodes{{ end }}
  {{- include "amqbroker.statefulSet" (list . "broker" .Values $settings) | nindent 2 }}
          args: [--config, /etc/amqbroker/config/amqbroker.yaml]
          env:
            - {name: AMQBROKER_DATA_DIR, value: /var/lib/amqbroker}
            {{- if $isCluster }}
            {{- include "amqbroker.namespaceVariables" . | nindent 12 }}
            - name: AMQBROKER_CLUSTER_NODE
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: AMQBROKER_CLUSTER_ADDRESS
              value: $(AMQBROKER_CLUSTER_NODE).{{ $name }}-nodes.{{ include "amqbroker.domain" . }}:25672
            # Kubernetes 1.35 and later copy this label from the node.
            - name: AMQBROKER_DEFAULT_CLUSTER_ZONE
              valueFrom: {fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}}
            {{- end }}
            {{- range $index, $user := $users }}
            - name: PASSWORD_{{ $index }}
              valueFrom: {secretKeyRef: {name: {{ include "amqbroker.secret" (list $ "users") }}, key: {{ quote $user.name }}}}
            {{- end }}
            # The kubelet inserts the passwords. In a block scalar, they need no escaping.
            - name: AMQBROKER_USERS
              value: |
                {{- range $index, $user := $users }}
                - password: |2-
                    $(PASSWORD_{{ $index }})
                  {{- toYaml $user | replace "$" "$$" | nindent 18 }}
                {{- end }}
            {{- with .Values.extraEnv }}{{ toYaml . | nindent 12 }}{{ end }}
          ports:
            - {name: amqps, containerPort: 5671}
            - {name: https, containerPort: 15671}
            - {name: metrics, containerPort: 15692}
          # The node does not respond while it loads its data directory. Allow ten minutes for that.
          startupProbe:
            httpGet: {path: /health/live, port: metrics}
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 300
          readinessProbe:
            httpGet: {path: /health/ready, port: metrics}
            periodSeconds: 5
            timeoutSeconds: 5
            failureThreshold: 2
          livenessProbe:
            httpGet: {path: /health/live, port: metrics}
            periodSeconds: 30
            timeoutSeconds: 10
          {{- if $isCluster }}
          # A rollout does not wait for a pod that is down.
          lifecycle: {preStop: {exec: {command: [amqbroker, ctl, drain, --wait-for-spare, "280"]}}}
          {{- end }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/amqbroker}
            - {name: tmp, mountPath: /tmp}
            {{- range append $certificates "config" }}
            - {name: {{ . }}, mountPath: /etc/amqbroker/{{ . }}, readOnly: true}
            {{- end }}
            {{- with .Values.extraVolumeMounts }}{{ toYaml . | nindent 12 }}{{ end }}
      # Covers `drain`, which may wait for replicas or for another pod, and the shutdown.
      terminationGracePeriodSeconds: 330
      volumes:
        - {name: tmp, emptyDir: {}}
        - name: config
          downwardAPI: {items: [{path: amqbroker.yaml, fieldRef: {fieldPath: "metadata.annotations['amqbroker/settings']"}}]}
        {{- range $certificates }}
        - {name: {{ . }}, secret: {secretName: {{ include "amqbroker.secret" (list $ .) }}, defaultMode: 0440}}
        {{- end }}
        {{- with .Values.extraVolumes }}{{ toYaml . | nindent 8 }}{{ end }}
