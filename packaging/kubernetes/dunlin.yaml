# Three nodes in the namespace `dunlin`, for Kubernetes 1.31 or newer. They need the Secret
# `dunlin-certificates`, and your image in two places. docs/containers.md has the steps.
# Once the cluster runs, apply this file with rollout.py, which also restarts the pods safely.
apiVersion: v1
kind: ConfigMap
metadata:
  name: dunlin
  namespace: dunlin
data:
  # All settings but `id`. Never change the founders, also when the cluster grows.
  node.toml: |
    data = "data"
    listen = "0.0.0.0:7400"    # "[::]:7400" if pods have IPv6 addresses; the same under [http]
    log_format = "json"
    [cluster]
    name = "dunlin"
    founders = [
        { id = 1, address = "dunlin-1.dunlin.dunlin.svc:7400" },
        { id = 2, address = "dunlin-2.dunlin.dunlin.svc:7400" },
        { id = 3, address = "dunlin-3.dunlin.dunlin.svc:7400" },
    ]
    [tls]
    ca = "/etc/dunlin/authority/ca.pem"
    cert = "cert.pem"
    key = "key.pem"
    [http]
    listen = "0.0.0.0:7480"
  # Lets commands in a pod reach the cluster, with the certificate of its node.
  context.toml: |
    nodes = ["dunlin.dunlin.svc:7400"]
    ca = "/etc/dunlin/authority/ca.pem"
    cert = "/var/lib/dunlin/cert.pem"
    key = "/var/lib/dunlin/key.pem"
  # Runs before each start of a pod, and fills its volume.
  prepare.sh: |
    set -eu
    secret=/etc/dunlin/certificates
    number=${POD##*-}
    cd /var/lib/dunlin
    # replace MODE SOURCE FILE. A power cut leaves the old file or the new one.
    replace() {
      install -m "$1" "$2" "$3.next"
      sync "$3.next"
      # The old file stays open, or ext4 may trim it before the rename is durable.
      [ -e "$3" ] && old=$3 || old=/dev/null
      { mv "$3.next" "$3"; sync .; } <"$old"
    }
    if [ ! -e node.toml ] && [ -e "$secret/invitation-$number" ]; then
      dunlin node join --address "$POD.dunlin.$NAMESPACE.svc:7400" \
        --hosts "dunlin-http.$NAMESPACE.svc" --out . "$secret/invitation-$number" || {
        echo "if this pod has lost its volume, get the invitation from: dunlin node replace ID" >&2
        exit 1
      }
    fi
    # A founder has the number of its pod. A node that has joined has the id that it was given.
    id=$number
    [ ! -e node.toml ] || id=$(sed -n 's/^id = //p' node.toml | head -n 1)
    # The node renews its certificate, and cannot write a Secret. So it gets a copy, and another one
    # only if the Secret has changed.
    if [ -e "$secret/node-$id.pem" ] && ! cmp -s "$secret/node-$id.pem" copied.pem; then
      replace 600 "$secret/node-$id-key.pem" key.pem
      replace 644 "$secret/node-$id.pem" cert.pem
      replace 644 cert.pem copied.pem
    fi
    if [ ! -e cert.pem ]; then
      echo "the Secret dunlin-certificates has neither node-$id.pem nor invitation-$number" >&2
      exit 2
    fi
    # An empty volume may be a lost one. The consent is in the pod's memory, so it cannot linger.
    if [ ! -d data ] && [ -e "$secret/ask-before-bootstrap" ]; then
      echo "the volume is empty: restore it, or replace the node. Only to create a new cluster," \
        "run: kubectl -n $NAMESPACE exec $POD -c prepare -- touch /tmp/bootstrap" >&2
      trap 'exit 1' TERM
      until rm /tmp/bootstrap 2>/dev/null; do sleep 1; done
    fi
    { echo "id = $id"; cat /etc/dunlin/settings/node.toml; } >/tmp/node.toml
    # Without a change nothing is written, so a node also starts on a full disk.
    if ! cmp -s /tmp/node.toml node.toml; then
      replace 644 /tmp/node.toml node.toml
    fi
---
# Gives each pod a name that outlives its address. Nodes and Rust clients need to reach each pod, so
# nothing may balance this port.
apiVersion: v1
kind: Service
metadata:
  name: dunlin
  namespace: dunlin
spec:
  clusterIP: None
  # No node gets ready before it has reached others.
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: dunlin
  ports:
    - { name: quic, port: 7400, protocol: UDP }
---
# HTTPS, on any node that is ready.
apiVersion: v1
kind: Service
metadata:
  name: dunlin-http
  namespace: dunlin
spec:
  selector:
    app.kubernetes.io/name: dunlin
  ports:
    - { name: https, port: 7480, protocol: TCP }
---
# Each key has three replicas, and needs two.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: dunlin
  namespace: dunlin
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: dunlin
---
# Keeps an outdated copy of this file from deleting the pods of a cluster that has grown.
# `kubectl scale` is not affected. Only this policy and its binding need cluster-wide rights.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: dunlin-replicas
spec:
  matchConstraints:
    objectSelector:
      matchLabels:
        app.kubernetes.io/name: dunlin
    resourceRules:
      - { apiGroups: [apps], apiVersions: [v1], operations: [UPDATE], resources: [statefulsets] }
  validations:
    - expression: object.spec.replicas >= oldObject.spec.replicas
      messageExpression: >-
        'this would delete nodes of Dunlin: set `replicas: ' + string(oldObject.spec.replicas) +
        '` in the file. To shrink, use `dunlin node leave` and then `kubectl scale`'
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: dunlin-replicas
spec:
  policyName: dunlin-replicas
  validationActions: [Deny]
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: dunlin
  namespace: dunlin
  labels:
    app.kubernetes.io/name: dunlin
spec:
  serviceName: dunlin
  # Keep this equal to the size of your cluster. Without the field, `kubectl apply` scales to one.
  replicas: 3
  ordinals:
    start: 1
  # The founders have to run at the same time, and after an outage a majority has to.
  podManagementPolicy: Parallel
  # A rolling update would delete a pod while another one is down. rollout.py restarts them instead.
  updateStrategy:
    type: OnDelete
    # Clears the default that a StatefulSet without this strategy has stored.
    rollingUpdate: null
  # rollout.py stops a pod only when all others have been healthy for this long.
  minReadySeconds: 30
  persistentVolumeClaimRetentionPolicy:
    whenDeleted: Retain
    whenScaled: Retain
  selector:
    matchLabels:
      app.kubernetes.io/name: dunlin
  template:
    metadata:
      labels:
        app.kubernetes.io/name: dunlin
      annotations:
        kubectl.kubernetes.io/default-container: dunlin
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      terminationGracePeriodSeconds: 60
      securityContext:
        runAsNonRoot: true
        runAsUser: 7400
        runAsGroup: 7400
        fsGroup: 7400
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: { type: RuntimeDefault }
      affinity:
        # Dunlin takes each pod for a machine of its own.
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels:
                  app.kubernetes.io/name: dunlin
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: dunlin
      initContainers:
        - name: prepare
          image: registry.example/dunlin:0.1.3
          command: [sh, /etc/dunlin/settings/prepare.sh]
          env:
            - name: POD
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
            - name: NAMESPACE
              valueFrom: { fieldRef: { fieldPath: metadata.namespace } }
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          resources:
            requests: { cpu: 100m, memory: 256Mi }
            limits: { memory: 256Mi }
          volumeMounts:
            - { name: data, mountPath: /var/lib/dunlin }
            - { name: settings, mountPath: /etc/dunlin/settings, readOnly: true }
            - { name: certificates, mountPath: /etc/dunlin/certificates, readOnly: true }
            - { name: scratch, mountPath: /tmp }
      containers:
        - name: dunlin
          image: registry.example/dunlin:0.1.3
          args: [serve, --config, /var/lib/dunlin/node.toml]
          env:
            - { name: DUNLIN_CONTEXT, value: /etc/dunlin/settings/context.toml }
          ports:
            - { name: quic, containerPort: 7400, protocol: UDP }
            - { name: https, containerPort: 7480, protocol: TCP }
          # The port opens once the data are recovered. This allows 15 minutes for that.
          startupProbe:
            httpGet: { path: /healthz, port: https, scheme: HTTPS }
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 450
          # Fails only if the node is stuck, never for want of peers.
          livenessProbe:
            httpGet: { path: /healthz, port: https, scheme: HTTPS }
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: { path: /readyz, port: https, scheme: HTTPS }
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 3
          lifecycle:
            # The Service stops sending requests meanwhile. At SIGTERM the node finishes the rest.
            preStop:
              exec: { command: [sleep, "5"] }
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          resources:
            # No limit for the CPU: a node that is throttled delays its quorums.
            requests: { cpu: "2", memory: 2Gi }
            limits: { memory: 2Gi }
          volumeMounts:
            - { name: data, mountPath: /var/lib/dunlin }
            - { name: authority, mountPath: /etc/dunlin/authority, readOnly: true }
            - { name: settings, mountPath: /etc/dunlin/settings, readOnly: true }
            - { name: scratch, mountPath: /tmp }
      volumes:
        - name: settings
          configMap: { name: dunlin }
        - name: certificates
          secret: { secretName: dunlin-certificates }
        # The node itself does not see the keys of the others.
        - name: authority
          secret:
            secretName: dunlin-certificates
            items: [{ key: ca.pem, path: ca.pem }]
        - name: scratch
          emptyDir: { medium: Memory, sizeLimit: 1Mi }
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: { storage: 20Gi }
