// Optional conveniences: / focuses the search, j and k move between rows, x selects a row, "select all", checks of a
// verdict before it is sent, reloading, and forms that survive an error or Back.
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

// Reloading stops for good once the user turns to a field or opens a section.
const main = document.querySelector('main');
if (main.dataset.reloadS) {
  const timer = setTimeout(() => location.reload(), 1000 * main.dataset.reloadS);
  const stop = ({ target }) => {
    if (!target.closest?.('input, textarea, select, summary') || !main.dataset.reloadS) return;
    clearTimeout(timer);
    delete main.dataset.reloadS;
    main.append(Object.assign(document.createElement('p'), { className: 'notice', textContent: 'This page has stopped updating. Reload it to see changes.' }));
  };
  for (const type of ['focusin', 'click']) document.addEventListener(type, stop);
  stop({ target: document.activeElement });
}

// Pages are not cached, so Back loads a new one. What was filled in is kept with the history entry, and comes back only
// to the same person, for the same version of the same record.
for (const form of document.querySelectorAll('form.settle, form.verdict, form.steer')) {
  const about = ['tenant', 'principal', 'operation', 'key', 'version'].map(name => form.querySelector(`[type=hidden][name=${name}]`)?.value);
  const id = JSON.stringify([document.querySelector('.who').textContent, form.querySelector('button').value, form.className, about]);
  const fields = [...form.querySelectorAll('input:not([type=hidden], [type=file]), textarea, select')];
  const nameOf = field => (field.type === 'radio' ? `${field.name}=${field.value}` : field.name);
  const propertyOf = field => ({ radio: 'checked', checkbox: 'checked' })[field.type] ?? 'value';
  for (const field of fields) {
    const kept = history.state?.[id]?.[nameOf(field)];
    if (kept !== undefined) field[propertyOf(field)] = kept;
  }
  const keep = () => {
    const values = fields.map(field => [nameOf(field), field[propertyOf(field)]]);
    history.replaceState({ ...history.state, [id]: Object.fromEntries(values) }, '');
  };
  for (const type of ['change', 'submit']) form.addEventListener(type, keep);
}

// Sending one of a page's forms must not empty the others, so their texts are carried to the next page. A choice or a
// tick is carried only to the same version of its record.
const decisions = [...document.querySelectorAll('form.verdict, form.steer')].map(form => {
  const about = ['tenant', 'principal', 'operation', 'key'].map(name => form.elements[name].value);
  const id = JSON.stringify([document.querySelector('.who').textContent, form.querySelector('button').value, about]);
  return { form, id, version: form.elements.version.value, fields: [...form.querySelectorAll('input:not([type=hidden]), textarea')] };
});
if (decisions.length) {
  const isBox = field => field.type === 'radio' || field.type === 'checkbox';
  const isFilled = field => (isBox(field) ? field.checked !== field.defaultChecked : field.value !== field.defaultValue);
  const placeOf = field => (isBox(field) ? `${field.name}=${field.value}` : field.name);
  const drafts = JSON.parse(sessionStorage.getItem('drafts') ?? '{}');
  sessionStorage.removeItem('drafts');
  for (const { form, id, version, fields } of decisions.filter(({ id }) => id in drafts)) {
    for (const field of fields.filter(field => placeOf(field) in drafts[id].values)) {
      if (!isBox(field)) field.value = drafts[id].values[field.name];
      else if (drafts[id].version === version) field.checked = drafts[id].values[placeOf(field)];
      form.closest('details')?.setAttribute('open', '');
    }
  }
  for (const { form, fields } of decisions.filter(({ id }) => id in drafts || location.pathname !== '/console/record')) {
    // The answer to a form becomes the request's page, so that reloading it keeps the text and sends nothing again.
    if (location.pathname !== '/console/record') history.replaceState(history.state, '', `/console/record?${form.elements.page.value}`);
    if (fields.length) form.dispatchEvent(new Event('change'));
  }
  document.addEventListener('submit', ({ target }) => {
    if (!target.elements.page) return;
    // A field that the server has filled in again has its text as its default.
    const isKept = field => isFilled(field) || (isBox(field) ? field.checked : field.matches('textarea, [name=reason]') && field.value);
    const valuesOf = fields => Object.fromEntries(fields.filter(isKept).map(field => [placeOf(field), isBox(field) ? field.checked : field.value]));
    const others = decisions.filter(({ form }) => form !== target).map(({ id, version, fields }) => [id, { version, values: valuesOf(fields) }]);
    sessionStorage.setItem('drafts', JSON.stringify(Object.fromEntries(others)));
  });
}
