export async function register(): Promise<void> {
  if (process.env.NEXT_RUNTIME === 'nodejs') {
    const { semel, receipts } = await import('./lib/checkout');
    await receipts.createTable();
    semel.startWorker();
  }
}
