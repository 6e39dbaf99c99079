# Gives every container the same small CPU request, when its pod is created. The objects of the charts stay as they are.
#
# With the chart's requests, two cores have room for only eight pods, and scenarios would wait for each other's. A pod
# without a request would get almost no CPU time beside the others.
apiVersion: admissionregistration.k8s.io/v1beta1
kind: MutatingAdmissionPolicy
metadata: {name: small-requests}
spec:
  matchConstraints:
    resourceRules: [{apiGroups: [""], apiVersions: [v1], operations: [CREATE], resources: [pods]}]
  reinvocationPolicy: Never
  mutations:
    - patchType: ApplyConfiguration
      applyConfiguration:
        expression: >
          Object{spec: Object.spec{
            containers: object.spec.containers.map(one, Object.spec.containers{
              name: one.name, resources: Object.spec.containers.resources{requests: {"cpu": "50m"}}}),
            initContainers: object.spec.?initContainers.orValue([]).map(one, Object.spec.initContainers{
              name: one.name, resources: Object.spec.initContainers.resources{requests: {"cpu": "50m"}}})}}
---
apiVersion: admissionregistration.k8s.io/v1beta1
kind: MutatingAdmissionPolicyBinding
metadata: {name: small-requests}
spec: {policyName: small-requests}
