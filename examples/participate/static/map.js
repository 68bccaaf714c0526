// A click on the map fills in the form's coordinates.
const map = document.querySelector('svg');
const form = document.querySelector('form');

map.addEventListener('click', (event) => {
  const { x, y } = new DOMPoint(event.clientX, event.clientY).matrixTransform(map.getScreenCTM().inverse());
  const { west, north, scaleX, scaleY } = map.dataset;
  form.elements.longitude.value = (Number(west) + x / scaleX).toFixed(5);
  form.elements.latitude.value = (Number(north) - y / scaleY).toFixed(5);
  for (const [name, value] of Object.entries({ cx: x, cy: y, r: 9 })) {
    document.getElementById('chosen').setAttribute(name, value);
  }
});
