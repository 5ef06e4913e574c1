apiVersion: v2
name: godwit
description: The MobilePod resource, the RuntimeClasses and the permissions of Godwit's sites
type: application
version: 0.5.0
kubeVersion: ">=1.29.0-0"
