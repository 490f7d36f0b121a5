// Optional conveniences: / focuses the search, j and k move between rows, x selects a row, "select all", and checks of a
// verdict before it is sent.
'use strict';
document.addEventListener('keydown', event => {
  if (event.ctrlKey || event.metaKey || event.altKey || event.target.matches('input:not([type=checkbox]), textarea, select')) return;
  const search = document.querySelector('[data-search]') ?? document.querySelector('[type=search]');
  if (event.key === '/' && search) {
    event.preventDefault();
    search.focus();
  } else if (event.key === 'j' || event.key === 'k') {
    const links = [...document.querySelectorAll('.rows tbody a')];
    const at = links.indexOf(document.activeElement) + (event.key === 'j' ? 1 : -1);
    if (links.length) links[Math.max(0, Math.min(links.length - 1, at))].focus();
  } else if (event.key === 'x') {
    event.target.closest('tr')?.querySelector('[type=checkbox]')?.click();
  }
});

// The server checks the same. This saves a round trip.
function problemOf(field) {
  const { verdict, no_body } = field.form.elements;
  if (verdict.value !== (field.name === 'refusal' ? 'declined' : 'completed') || no_body?.checked) return '';
  if (!field.value.trim()) return field.name === 'refusal' ? '' : 'Enter the result. It cannot be added later.';
  try {
    if (field.name !== 'body') JSON.parse(field.value);
    return '';
  } catch {
    return 'This is not JSON. Put text in double quotes.';
  }
}
for (const field of document.querySelectorAll('.of textarea[data-checked]')) {
  field.form.addEventListener('input', () => field.setCustomValidity(problemOf(field)));
}
// A click on a verdict moves to the field that it needs. The arrow keys stay among the verdicts.
document.addEventListener('click', ({ target, detail }) => {
  const choice = detail && target.closest('label')?.querySelector('[type=radio][name=verdict]');
  if (choice) setTimeout(() => [...choice.form.querySelectorAll('textarea')].find(field => field.offsetParent)?.focus());
});

const selectAll = document.querySelector('[data-select-all]');
if (selectAll) {
  const boxes = [...selectAll.form.querySelectorAll('tbody [type=checkbox]')];
  const update = event => {
    if (event.target === selectAll) boxes.forEach(box => { box.checked = selectAll.checked; });
    selectAll.checked = boxes.every(box => box.checked);
    selectAll.form.querySelector('button').disabled = !boxes.some(box => box.checked);
  };
  selectAll.parentElement.hidden = false;
  selectAll.form.addEventListener('change', update);
  window.addEventListener('pageshow', update);
}
