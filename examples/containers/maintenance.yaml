# A patch for statefulset.yaml: the pods keep their volumes and run no node, for the runbook of docs/operating/containers.md.
spec:
  template:
    spec:
      terminationGracePeriodSeconds: 1
      containers:
        - name: node
          command: [sleep, infinity]
          startupProbe: null
          livenessProbe: null
          readinessProbe: null
