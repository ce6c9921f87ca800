// Activation keys. App.cs prints the same lines.

import { activate, checkout, deactivate } from 'licraft';

const { KEY, PASTED, SERVICE } = process.env;
const refusal = (promise) => promise.then(() => 'granted', (error) => error.code);

console.log(await refusal(activate('cad', KEY, 'typo', SERVICE)));
await activate('cad', KEY, PASTED, SERVICE);
const seat = await checkout('cad', KEY);
console.log(seat.text('model'));
await seat.close();
await deactivate('cad');
console.log(await refusal(deactivate('cad')));
