# Three nodes with TLS. Create the Secret `dqlite` first, as docs/operating/containers.md shows.
apiVersion: v1
kind: Service
metadata:
  name: dqlite
spec:
  clusterIP: None
  # Nodes must find each other before they are ready.
  publishNotReadyAddresses: true
  selector:
    app: dqlite
  ports:
    - {name: dqlite, port: 9001}
    - {name: metrics, port: 9100}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: dqlite
spec:
  serviceName: dqlite
  replicas: 3
  # No node becomes ready alone.
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      app: dqlite
  template:
    metadata:
      labels:
        app: dqlite
    spec:
      terminationGracePeriodSeconds: 20
      securityContext:
        runAsNonRoot: true
        fsGroup: 9001
        fsGroupChangePolicy: OnRootMismatch
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app: dqlite
      containers:
        - name: node
          # Push the image of the Dockerfile to your registry, and name it here.
          image: dqlite-node
          imagePullPolicy: IfNotPresent
          env:
            - name: POD
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            # With the namespace, so that clients in other namespaces can follow the leader's address.
            - name: DOMAIN
              value: dqlite.$(NAMESPACE).svc
            - name: DQLITE_NODE_ADDRESS
              value: $(POD).$(DOMAIN):9001
            - name: DQLITE_NODE_PEERS
              value: dqlite-0.$(DOMAIN):9001,dqlite-1.$(DOMAIN):9001,dqlite-2.$(DOMAIN):9001
            - {name: DQLITE_NODE_CERT, value: /etc/dqlite/tls.crt}
            - {name: DQLITE_NODE_KEY, value: /etc/dqlite/tls.key}
            # Continuous backup, which also needs AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and AWS_REGION:
            # - {name: DQLITE_NODE_ARCHIVE, value: "s3://BUCKET/PREFIX"}
            # For commands in the container, such as `dqlite-node status`.
            - {name: DQLITE_SERVERS, value: $(DQLITE_NODE_PEERS)}
            - {name: DQLITE_CERT, value: /etc/dqlite/tls.crt}
            - {name: DQLITE_KEY, value: /etc/dqlite/tls.key}
          ports:
            - {name: dqlite, containerPort: 9001}
            - {name: metrics, containerPort: 9100}
          # Up to an hour to read the databases.
          startupProbe:
            httpGet: {path: /livez, port: metrics}
            periodSeconds: 2
            failureThreshold: 1800
          livenessProbe:
            httpGet: {path: /livez, port: metrics}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: metrics}
            periodSeconds: 2
            timeoutSeconds: 5
          securityContext:
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /var/lib/dqlite}
            - {name: certificate, mountPath: /etc/dqlite, readOnly: true}
      volumes:
        - name: certificate
          secret: {secretName: dqlite, defaultMode: 0440}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 10Gi}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: dqlite
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app: dqlite
