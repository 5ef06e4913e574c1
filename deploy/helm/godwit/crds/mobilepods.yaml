apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: { name: mobilepods.godwit.io }
spec:
  group: godwit.io
  scope: Namespaced
  names: { kind: MobilePod, plural: mobilepods, singular: mobilepod, shortNames: [mp] }
  versions:
    - name: v1alpha1
      served: true
      storage: true
      subresources: { status: {} }
      additionalPrinterColumns:
        - { name: Cluster, type: string, jsonPath: .status.cluster }
        - { name: Node, type: string, jsonPath: .status.node }
        - { name: State, type: string, jsonPath: .status.state }
        - { name: Moves, type: integer, jsonPath: .status.moves }
        - { name: Downtime, type: string, jsonPath: .status.lastDowntime }
        - { name: Age, type: date, jsonPath: .metadata.creationTimestamp }
        - { name: Address, type: string, jsonPath: .status.address, priority: 1 }
        - { name: Message, type: string, jsonPath: .status.message, priority: 1 }
      schema:
        openAPIV3Schema:
          description: A Pod that moves live between the nodes and clusters of a Godwit mesh.
          type: object
          required: [spec]
          properties:
            metadata:
              type: object
              properties:
                name: { type: string, maxLength: 63 }
            spec:
              type: object
              required: [template]
              properties:
                node: { type: string, description: The node at which it first runs. By default any node that is a site. }
                profile: { type: string, description: "A profile of the mesh, with its quotas and priority." }
                mode:
                  type: string
                  enum: [hybrid, pre-copy, post-copy, stop-and-copy, restart]
                  description: How its memory moves. With restart it is stateless. The default is pre-copy.
                clients:
                  type: array
                  maxItems: 16
                  items: { type: string }
                  description: The vehicles that it follows, by name or id.
                onSiteLoss:
                  type: string
                  enum: [wait, restart, resume, rewind]
                  description: What happens when its site is lost. The default is wait.
                checkpointEverySeconds: { type: integer, minimum: 1, maximum: 86400, description: The time between two checkpoints. }
                maxDowntimeMs: { type: integer, minimum: 0, description: A site that predicts a longer downtime declines. }
                constraints:
                  type: object
                  description: The sites that may have it. A field that is removed stays in force, and the list [any] lifts it.
                  properties:
                    pin: { type: boolean, description: It stays at its site. }
                    sites: { type: array, maxItems: 16, items: { type: string }, description: Names or ids of sites. }
                    operators: { type: array, maxItems: 8, items: { type: string }, description: "Operator keys, or own." }
                    require: { type: array, maxItems: 8, items: { type: string }, description: KEY=VALUE or KEY!=VALUE for a site's labels. }
                sharedNetwork: { type: boolean, description: It also joins the network that all operators share. }
                hooks:
                  type: object
                  description: Commands that run around each checkpoint of its memory. Each is a line for the shell, or a JSON list.
                  properties:
                    beforeMove: { type: string, description: Runs before the freeze. Its failure cancels the move. }
                    afterMove: { type: string, description: Runs wherever the Pod goes on. }
                    container: { type: string, description: The container in which they run; the first if absent. }
                    timeoutSeconds: { type: integer, minimum: 1, maximum: 60, description: The time after which a hook is killed; 30 if absent. }
                moveTo: { type: string, description: The name of a site. Each change asks for a move to it. }
                # The site checks every field. These rules refuse the usual ones at once.
                template:
                  description: A Pod template.
                  type: object
                  required: [spec]
                  x-kubernetes-preserve-unknown-fields: true
                  properties:
                    spec:
                      type: object
                      required: [containers]
                      x-kubernetes-preserve-unknown-fields: true
                      x-kubernetes-validations:
                        - { rule: "!has(self.hostNetwork) || !self.hostNetwork", message: hostNetwork cannot move }
                      properties:
                        hostNetwork: { type: boolean }
                        containers:
                          type: array
                          maxItems: 32
                          items:
                            type: object
                            required: [name, image]
                            x-kubernetes-preserve-unknown-fields: true
                            properties:
                              name: { type: string }
                              image: { type: string }
                        volumes:
                          type: array
                          maxItems: 64
                          items:
                            type: object
                            x-kubernetes-preserve-unknown-fields: true
                            x-kubernetes-validations:
                              - rule: "!has(self.hostPath)"
                                message: "a hostPath cannot move: use an emptyDir, or a claim of the StorageClass godwit"
                            properties:
                              hostPath: { type: object, x-kubernetes-preserve-unknown-fields: true }
            status:
              type: object
              properties:
                cluster: { type: string, description: The cluster in which it runs. }
                node: { type: string, description: The node at which it runs. }
                site: { type: string, description: That node's site. }
                state:
                  type: string
                  description: Pending, Refused, Running, Moving, Frozen, Stopped, Failed, Unknown, Terminating or Removed.
                message: { type: string, description: What is wrong. }
                moves: { type: integer, description: How often it has changed its site. }
                lastDowntime: { type: string, description: The downtime of its last move. }
                container: { type: string, description: The container's id in the mesh. }
                address: { type: string, description: "Its address, the same at every site." }
                keeper: { type: string, description: "The node whose site has deployed it, and writes this status." }
                templateDigest: { type: string, description: The digest of the template that was deployed. }
                observedGeneration: { type: integer, description: The last generation that was carried out. }
                moveTo: { type: string, description: The last spec.moveTo that was carried out. }
