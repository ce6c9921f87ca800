# Token and suite licensing: licenses, requests and the right answers. docs/sell/tokens.rst explains
# the model. `modelled_on` names the product whose public manual describes the rule.
# tests/support/tokens/token_cases.py reads this file.
#
# license: one entry per code. A code with `paid_with` is a price code; its `count`, if any, caps the feature itself.
# steps:   "USER[@HOST] FEATURE [COUNT] -> granted|denied"   a checkout without waiting (HOST defaults to USER's own)
#          "USER[@HOST] releases FEATURE"                    that user's oldest checkout of the feature ends
#          "in use FEATURE N"                                pool-wide use of a counted feature
- name: a price per checkout
  modelled_on: RLM token licenses
  license: [{feature: units, count: 20}, {feature: sample, paid_with: units, price: 5}]
  steps: [u1 sample -> granted, u2 sample -> granted, u3 sample -> granted, u4 sample -> granted, in use units 20,
          u5 sample -> denied, u1 releases sample, in use units 15, u5 sample -> granted]
- name: three products draw on one pool
  modelled_on: LM-X token licenses
  license:
  - {feature: units, count: 20}
  - {feature: draw, paid_with: units, price: 5}
  - {feature: text, paid_with: units, price: 2}
  - {feature: sheet, paid_with: units, price: 1}
  steps: [u1 draw -> granted, u2 draw -> granted, u3 text 3 -> granted, u4 sheet 3 -> granted, in use units 19,
          u5 text -> denied, u5 sheet -> granted, in use units 20]
- name: the counted feature can be checked out directly too
  modelled_on: LM-X token licenses
  license: [{feature: f2, count: 6}, {feature: f4, paid_with: f2, price: 3}]
  steps: [ann f4 -> granted, bob f2 2 -> granted, cid f4 -> denied, cid f2 -> granted, in use f2 6]
- name: a suite limits its components together
  modelled_on: FlexNet PACKAGE with OPTIONS=SUITE
  license:
  - {feature: suite, count: 5}
  - {feature: comp1, count: 5, paid_with: suite, price: 1}
  - {feature: comp2, count: 5, paid_with: suite, price: 1}
  steps: [ann comp1 -> granted, bob comp1 -> granted, cid comp1 -> granted, dan comp2 -> granted, eve comp2 -> granted,
          fay comp2 -> denied, ann releases comp1, fay comp2 -> granted, in use suite 5]
- name: a component has a cap of its own
  modelled_on: Altair units with a per-product feature
  license: [{feature: units, count: 100}, {feature: mesh, count: 2, paid_with: units, price: 21}]
  steps: [ann mesh -> granted, bob mesh -> granted, cid mesh -> denied, in use units 42, ann releases mesh, cid mesh -> granted]
- name: one suite seat per user, whichever components they run
  modelled_on: FlexNet SUITE_DUP_GROUP
  license:
  - {feature: suite, count: 2}
  - {feature: comp1, count: 2, paid_with: suite, price: 1, level: user}
  - {feature: comp2, count: 2, paid_with: suite, price: 1, level: user}
  steps: [ann comp1 -> granted, ann@laptop comp2 -> granted, in use suite 1, bob comp1 -> granted, in use suite 2,
          cid comp2 -> denied, ann releases comp1, in use suite 2, ann@laptop releases comp2, in use suite 1]
- name: leveling needs the same user and the same host
  modelled_on: RLM share=UH
  license:
  - {feature: office, count: 2}
  - {feature: write, paid_with: office, price: 1, level: "user,host"}
  - {feature: calc, paid_with: office, price: 1, level: "user,host"}
  steps: [ann@ws1 write -> granted, ann@ws1 calc -> granted, ann@ws1 write -> granted, in use office 1,
          ann@ws2 calc -> granted, in use office 2, bob write -> denied, ann@ws2 write -> granted]
- name: own seats first, then the suite
  modelled_on: RLM token lines tried in order
  license: [{feature: write, count: 1}, {feature: office, count: 1}, {feature: write, paid_with: office, price: 1}]
  steps: [ann write -> granted, in use office 0, bob write -> granted, in use office 1, cid write -> denied,
          dan office -> denied, ann releases write, cid write -> granted, in use office 1]
- name: the most expensive program of a user counts, and the charge falls when it ends
  modelled_on: Altair leveling
  license:
  - {feature: units, count: 50}
  - {feature: view, paid_with: units, price: 6, level: "user,host"}
  - {feature: mesh, paid_with: units, price: 21, level: "user,host"}
  steps: [ann view -> granted, in use units 6, ann mesh -> granted, in use units 21, bob mesh -> granted, in use units 42,
          cid mesh -> denied, ann releases mesh, in use units 27, cid mesh -> granted, in use units 48]
- name: batch jobs get cheaper by a table
  modelled_on: Altair batch unit draw
  license:
  - {feature: units, count: 63}
  - {feature: batch, paid_with: units, price: "1:21,2:42,3:50", level: "user,host", add_up: true}
  steps: [ann batch -> granted, bob batch -> granted, in use units 42, ann batch -> granted, in use units 63,
          ann batch -> denied, in use units 63, bob releases batch, ann batch -> granted, in use units 50, ann batch -> denied]
- name: a denied program costs the running ones nothing
  modelled_on: Altair batch unit draw
  license:
  - {feature: units, count: 39}
  - {feature: mesher, paid_with: units, price: "8:21,16:40", level: "user,host", add_up: true}
  steps: [ann mesher 7 -> granted, ann mesher -> granted, in use units 21, ann mesher -> denied, in use units 21]
- name: a job's price follows its cores
  modelled_on: Abaqus, int(5 * cores ** 0.422) written as a table
  license:
  - {feature: tokens, count: 20}
  - {feature: solver, paid_with: tokens, price: "1:5,2:6,3:7,4:8,5:9,6:10,7:11,9:12"}
  steps: [ann solver 8 -> granted, in use tokens 12, bob solver 4 -> granted, in use tokens 20, cid solver -> denied,
          ann releases solver, cid solver -> granted, dan solver -> granted, in use tokens 18, eve solver -> denied]
- name: a price may be zero
  modelled_on: Ansys HPC packs, where the first four cores are free
  license: [{feature: packs, count: 3}, {feature: cores, paid_with: packs, price: "4:0,12:1,36:2,132:3"}]
  steps: [ann cores 36 -> granted, bob cores 12 -> granted, in use packs 3, cid cores 5 -> denied, cid cores 4 -> granted, in use packs 3]
