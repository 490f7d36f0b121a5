import { cookies } from 'next/headers';
import { redirect } from 'next/navigation';

const SESSIONS = new Map([
  ['a', 'user-a'],
  ['b', 'user-b'],
]);

/** Replace this with your login. */
export async function currentUser(): Promise<string> {
  return SESSIONS.get((await cookies()).get('session')?.value ?? '') ?? redirect('/?notice=login');
}
