apiVersion: v2
name: licraft
description: A highly available floating-license server pool
type: application
version: 2.0.0
appVersion: 2.0.0
# The preStop sleep action and ValidatingAdmissionPolicy need 1.30.
kubeVersion: ">=1.30.0-0"
