// Only type-checked, never run.

import { once } from 'node:events';
import { checkout, machineId, returnOffline, takeOffline } from 'licraft';

await using seat = await checkout('cad', 'key', { options: { edition: 'pro' }, client_id: 'secret' });
const either = await checkout('pro', 'key', { alternatives: ['lite'] });
const units: number | undefined = either.paid(either.feature)?.count;
const local = await checkout('cad', 'key', { license: 'trial.lic' });
if (local.licenseModel === 'trial') console.log(machineId().length);
const warn = (left: number) => console.log(left);
seat.on('warning', warn).off('warning', warn);
seat.once('lost', (why) => console.log(why.code));
seat.removeAllListeners('asked');
await once(seat, 'lost');
await seat.ensureAsync({ signal: AbortSignal.timeout(1000) });
const left: number = await takeOffline('cad', 'key', { duration: 1000 });
await returnOffline('cad', { servers: `${left} ${units}` });
// @ts-expect-error: only a checkout has alternatives.
await takeOffline('pro', 'key', { alternatives: ['lite'] });
// @ts-expect-error: the listener receives a number.
seat.on('warning', (text: string) => text);
// @ts-expect-error: there is no such event.
seat.on('warnings', warn);
