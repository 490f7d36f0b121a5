import assert from 'node:assert/strict';
import { after, describe, it } from 'node:test';
import { Receipts } from 'semel/prisma';
import { fresh, timeOut } from '../faults.js';
import { startKit } from '../server.js';
import { createShop, DIALECTS, openPrisma } from './layers.js';

const kit = await startKit();
const order = () => ({ ...fresh(), leaseMs: 60_000 });
const ignore = () => {};

for (const [dialect, skip] of DIALECTS) {
  describe(`Prisma on ${dialect}`, { skip }, async () => {
    const shop = await createShop(dialect);
    const prisma = openPrisma(shop);
    after(() => prisma.$disconnect().then(shop.drop));
    const extended = prisma.$extends({
      query: { $allOperations: ({ args, query }) => query(args) },
      result: { order: { label: { needs: { id: true }, compute: ({ id }) => `#${id}` } } },
    });
    const receipts = new Receipts(kit.client, extended);
    await receipts.createTable();

    it('joins the queries of a client and its extensions', async () => {
      const params = order();
      const data = { cart: params.key };
      const run = (end: () => unknown) =>
        receipts.run(params, async (tx) => {
          const { id, label } = await tx.order.create({ data });
          await prisma.order.createMany({ data: [data] });
          await extended.order.create({ data });
          await prisma.$executeRaw`INSERT INTO orders (cart) VALUES (${data.cart})`;
          await tx.$transaction([tx.order.create({ data })]);
          assert.equal(label, `#${(await prisma.order.findUniqueOrThrow({ where: { id } })).id}`);
          await end();
          return prisma.order.count({ where: data });
        });
      await assert.rejects(run(timeOut), /timeout/);
      assert.deepEqual([(await run(ignore)).value, await shop.rows(params)], [5, 5]);
    });

    it('rolls back only a nested transaction that fails', async () => {
      const [params, undone] = [order(), order()];
      await receipts.run(params, async (tx) => {
        await tx
          .$transaction((inner) => inner.order.create({ data: { cart: undone.key } }).then(timeOut))
          .catch(ignore);
        await tx.order.findUniqueOrThrow({ where: { id: -1 } }).catch(ignore);
        await tx.order.create({ data: { cart: params.key } });
      });
      assert.deepEqual([await shop.rows(params), await shop.rows(undone)], [1, 0]);
    });

    it('refuses a write in another transaction, but allows reads', async () => {
      const params = order();
      const data = { cart: params.key };
      const mistakes: (() => Promise<unknown>)[] = [
        () => prisma.$transaction((other) => other.order.create({ data })),
        () => prisma.$transaction([prisma.order.count(), prisma.order.create({ data })]),
        () => prisma.$transaction((other) => other.$executeRaw`INSERT INTO orders (cart) VALUES (${data.cart})`),
      ];
      for (const mistake of mistakes) {
        await assert.rejects(
          receipts.run(params, () => mistake().catch(ignore)),
          /would not commit/,
        );
      }
      const count = () => prisma.$transaction([prisma.order.count({ where: data })]);
      assert.deepEqual((await receipts.run(params, count)).value, [0]);
    });

    it('refuses a transaction in place of the client', () =>
      prisma.$transaction(async (tx) => {
        assert.throws(() => new Receipts(kit.client, tx as typeof prisma), /Pass a PrismaClient/);
      }));
  });
}
