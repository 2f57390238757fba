#!/usr/bin/env bash
# lmdb 3.5.9 (JavaScript): a transaction whose callback throws is reported as failed, but its writes are committed
#
# Guess:   A transaction() whose promise is rejected was rolled back, as that of transactionSync() is.
# Instead: Transactions that wait at the same time are committed as one, and one callback's writes cannot be taken out
#          of it. Returning ABORT changes nothing.
# Matters: A transfer that takes 50 from one account and then finds the other missing has destroyed them. Use
#          childTransaction().
. "$(dirname "$0")/lib/run.sh"
npm_packages lmdb@3.5.9

node - >seen <<'JS'
const { ABORT, open } = require('lmdb');
const accounts = open({ path: 'accounts' });
const transfer = (end) => () => {
  accounts.put('ann', accounts.get('ann') - 50);
  if (accounts.get('bob') === undefined) return end();
};
const throws = () => { throw new Error('no such account'); };
const aborts = () => ABORT;

(async () => {
  for (const [begin, end] of [
    ['transaction', throws], ['transaction', aborts], ['childTransaction', throws], ['transactionSync', throws],
  ]) {
    await accounts.put('ann', 100);
    let outcome = 'resolved';
    try { await accounts[begin](transfer(end)); } catch { outcome = 'rejected'; }
    console.log(`${begin}(), whose callback ${end.name}: ${outcome}, of 100 there are ${accounts.get('ann')}`);
  }
  await accounts.close();
})();
JS
expect_lines seen <<'END'
transaction(), whose callback throws: rejected, of 100 there are 50
transaction(), whose callback aborts: resolved, of 100 there are 50
childTransaction(), whose callback throws: rejected, of 100 there are 100
transactionSync(), whose callback throws: rejected, of 100 there are 100
END
