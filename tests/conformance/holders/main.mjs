// holder.py in Node.js.

import { existsSync } from 'node:fs';
import { setTimeout as sleep } from 'node:timers/promises';
import { checkout, machineId, TRUST_ANY_SERVER } from 'licraft';

const [features, key, wait, stop] = process.argv.slice(2);
const [feature, ...alternatives] = features.split('/');
console.log(`machine ${machineId()}`);
const seat = await checkout(feature, key === 'any' ? TRUST_ANY_SERVER : key, {
  alternatives, count: 2, wait: wait * 1000, app: 'Zeichnung \u00e4\u20ac',
  license: process.env.HOLDER_LICENSE,
  version: 1.5, // A number where a text belongs must do no harm.
  onQueued: (place) => console.log(`queued ${place}`),
}).catch((why) => {
  console.log(`refused ${why.code} ${why.message}`);
  process.exit(2);
});
seat.on('warning', (left) => console.log(`warning ${left}`));
seat.on('resumed', () => console.log('resumed'));
seat.on('asked', (text) => console.log(`asked ${text}`));
seat.on('caExpiring', (text) => console.log(`ca expiring ${text}`));
seat.on('lost', (why) => {
  console.log(`lost ${why.code} ${why.message}`);
  process.exit(3);
});
console.log(`granted ${seat.text('id')} ${seat.text('options')}`);
console.log(`feature ${seat.feature}`);
console.log(`model ${seat.licenseModel}`);
const paid = seat.paid();
if (paid) console.log(`paid ${paid.count} ${paid.feature}`);
seat.idle(false);
for (let valid = true; !existsSync(stop); await sleep(100)) {
  valid &&= await seat.ensureAsync().then(() => true, () => false);
  if (valid) console.log(`working ${seat.server} ${seat.remaining}`);
}
await seat.close();
