export async function register(): Promise<void> {
  if (process.env.NEXT_RUNTIME === 'nodejs') {
    const { semel, receipts } = await import('./lib/checkout');
    const { drainBeforeExit } = await import('./lib/shutdown');
    await receipts.createTable();
    drainBeforeExit();
    semel.startWorker();
  }
}
